//! Virtual IPs, translated by nftables in each task's namespace, and by eBPF at the tasks' sockets.

use super::*;

/// Runs a test for each method that this machine supports.
pub(super) fn each(test: fn(Way)) {
    if !root() {
        return;
    }
    test(Way::Tables);
    if !skip::unless(&[skip::Need::SocketPrograms]) {
        test(Way::Sockets);
    }
}

fn run(ns: &Ns, line: &str) -> bool {
    in_ns(ns, || Command::new("sh").args(["-c", line]).output().unwrap()).unwrap().status.success()
}

/// Asks on a connected UDP socket.
fn ask(socket: &UdpSocket) -> String {
    let mut buffer = [0; 200];
    let length = socket.send(b"who").and_then(|_| socket.recv(&mut buffer)).unwrap();
    String::from_utf8_lossy(&buffer[..length]).into_owned()
}

#[test]
fn a_task_that_has_gone_is_let_go_of_by_connected_datagram_sockets() {
    each(|way| {
        let (mut a, _b, _lan) = cluster_with("gone", way);
        let task = a.task_ns("cli1");
        for (any, to) in [("0.0.0.0:0", "10.0.1.2:80"), ("[::]:0", "[fd00:2::2]:80")] {
            let connect = || {
                let socket = in_ns(&task, || UdpSocket::bind(any).unwrap()).unwrap();
                socket.connect(to).unwrap();
                socket.set_read_timeout(Some(ANSWER)).unwrap();
                socket
            };
            let mut sockets = std::iter::repeat_with(connect).take(40);
            let socket = sockets.find(|socket| ask(socket).starts_with("web2 ")).expect("one for web2");
            // For this node the task is gone, although it would still answer.
            let (web2, app) = (id::<TaskId>("web2"), id("app"));
            let gone = a.world.view.endpoints.remove(&app, &web2).unwrap();
            a.pass(Depth::Changes);
            for _ in 0..3 {
                assert!(ask(&socket).starts_with("web1 "), "{way:?} {to}");
            }
            a.world.view.endpoints.insert(gone);
            a.pass(Depth::Changes);
        }
    });
}

#[test]
fn virtual_addresses_answer_pings() {
    if skip::unless(&[skip::Need::Tool { program: "ping", package: "iputils-ping" }]) {
        return;
    }
    each(|way| {
        let (a, _b, _lan) = cluster_with("ping", way);
        for addr in ["10.0.1.2", "fd00:2::2"] {
            assert!(run(&a.task_ns("cli1"), &format!("ping -c 1 -W 2 {addr}")), "{way:?} {addr}");
        }
    });
}

/// When a daemon starts with another method than its predecessor, existing sandboxes keep theirs.
#[test]
fn a_sandbox_keeps_its_way_and_new_ones_have_the_other() {
    if !root() || skip::unless(&[skip::Need::SocketPrograms]) {
        return;
    }
    let (mut a, mut b, _lan) = cluster_with("change", Way::Tables);
    let task = a.task_ns("cli1");
    let has_table = |ns: &Ns| run(ns, "nft list table inet rn");
    let mut open = in_ns(&task, || TcpStream::connect("10.0.1.2:80").unwrap()).unwrap();
    a.start(Way::Sockets);
    let new = a.world.task("cli", 2, "a", 14, EndpointState::Ready);
    b.world.task("cli", 2, "a", 14, EndpointState::Ready);
    b.pass(Depth::Changes);
    let sandbox = a.world.local.sandboxes[&WorkloadId::Task(new)].clone();
    let request = SandboxRequest { workload: sandbox.workload, networks: sandbox.networks, guest: None };
    a.state.as_mut().unwrap().admit(request).unwrap();
    a.pass(Depth::Changes);
    assert!(has_table(&task) && !has_table(&a.task_ns("cli2")));
    let mut answer = String::new();
    open.write_all(b"who\n").unwrap();
    open.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("web"), "a connection goes on");
    both("by its table", "10.0.1.13", || tcp(&task, "10.0.1.2:80"));
    let second = a.task_ns("cli2");
    both("at its sockets", "10.0.1.14", || tcp(&second, "10.0.1.2:80"));

    // Back to nftables: sandboxes without a table get one, and then the programs are removed.
    a.start(Way::Tables);
    for workload in [id("web1"), id("cli1"), id("cli2")].map(WorkloadId::Task) {
        a.state.as_mut().unwrap().set_dns(&workload, DnsPorts { udp: 1, tcp: 1 });
    }
    let until = Instant::now() + WARM_UP + ANSWER;
    while a.bpf_paths().is_some_and(|paths| paths.is_used()) {
        assert!(Instant::now() < until, "the programs are still there");
        a.pass(Depth::Changes);
        assert!(tcp(&second, "10.0.1.2:80").is_ok(), "without a gap");
        thread::sleep(Duration::from_millis(50));
    }
    assert!(has_table(&second));
    both("by its new table", "10.0.1.14", || tcp(&second, "10.0.1.2:80"));
}

#[test]
fn connections_that_are_being_opened_go_on_to_a_living_node() {
    use kernel::connections::{Connections, Kind};

    each(|way| {
        let (mut a, _b, lan) = cluster_with("died", way);
        let task = a.task_ns("cli1");
        sh(&format!("ip -n {}-lan link set p2 down", lan.prefix));
        // Each connection chooses one of two tasks at random. With this many, some choose the one that is cut off.
        let asking: Vec<_> = (0..24)
            .map(|n| {
                let to: SocketAddr =
                    if n % 2 == 0 { "10.0.1.2:80" } else { "[fd00:2::2]:80" }.parse().unwrap();
                let task = task.clone();
                thread::spawn(move || in_ns(&task, || who(TcpStream::connect_timeout(&to, ANSWER)?)).unwrap())
            })
            .collect();
        let mut all = Connections::open(&task).unwrap();
        let until = Instant::now() + ANSWER;
        while all.list(Kind::Opening, None).unwrap().is_empty() {
            assert!(Instant::now() < until, "nobody asks the node that is cut off");
            thread::sleep(Duration::from_millis(10));
        }
        a.world.set_alive("b", false);
        a.pass(Depth::Changes);
        for answer in asking {
            let answer = answer.join().unwrap().unwrap_or_else(|error| panic!("{way:?}: {error}"));
            assert!(answer.starts_with("web1 "), "{way:?}: {answer}");
        }
    });
}
