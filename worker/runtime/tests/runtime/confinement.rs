//! Seccomp profiles, hidden paths and cgroups, as programs in containers meet them.

use libc::{EAFNOSUPPORT, EINVAL, ENOSYS, EPERM};
use proto::model::{MachineNamespace, Mount, SeccompProfile};
use runtime::{NewContainer, Runtime};
use serde_json::json;
use skip::Need;

use crate::{
    exec,
    lab::{Lab, skip},
    mount,
};

/// A script that makes system calls with the machine's Perl, and prints the error number of each.
fn calls(all: &[[i64; 3]]) -> String {
    let call =
        |[number, a, b]: &[i64; 3]| format!("$! = 0; syscall({number}, {a}, {b}, 0); print $! + 0, q( );");
    format!("chroot /machine perl -e '{}'", all.iter().map(call).collect::<String>())
}

fn errors(text: &str) -> Vec<i32> {
    text.split_whitespace().map(|number| number.parse().expect(text)).collect()
}

fn with_perl(lab: &Lab, script: &str) -> NewContainer {
    let mut config = lab.sh(script);
    for dir in ["/usr", "/lib", "/lib64"].into_iter().filter(|dir| std::path::Path::new(dir).exists()) {
        config.spec.mounts.push(Mount { read_only: true, ..mount("bind", dir, &format!("/machine{dir}")) });
    }
    config.spec.mounts.push(mount("bind", "/dev/null", "/machine/dev/null"));
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn seccomp_profiles_hold_for_the_first_program_and_for_execs() {
    if skip() || skip::unless(&[Need::Tool { program: "perl", package: "perl-base" }]) {
        return;
    }
    let lab = Lab::new().await;
    let socket = |family: i64| [libc::SYS_socket, family, libc::SOCK_DGRAM.into()];
    // The kernel refuses these flags together, so no process is created.
    let new_user = [libc::SYS_clone, (libc::CLONE_NEWUSER | libc::CLONE_FS).into(), 0];
    let (alg, vsock) = (i64::from(libc::AF_ALG), i64::from(libc::AF_VSOCK));
    let (keyctl, unknown) = ([libc::SYS_keyctl, -1, 0], [2000, 0, 0]);
    let script =
        calls(&[socket(2), socket(alg), socket((1 << 32) + alg), socket(vsock), new_user, keyctl, unknown]);
    let usual = [0, EPERM, EPERM, EPERM, EPERM, EPERM, ENOSYS];
    let script_of_own = calls(&[socket(2), socket(1), socket(0), new_user]);
    let own = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
        {"names": ["socket", "not_a_call"], "action": "SCMP_ACT_ERRNO", "errnoRet": 77,
         "args": [{"index": 0, "value": 6, "valueTwo": 2, "op": "SCMP_CMP_MASKED_EQ"}]},
    ]});
    let own = SeccompProfile::of(&own.to_string());
    for (profile, no_new_privileges, script, expected) in [
        (None, None, &script, &usual[..]),
        (None, Some(true), &script, &usual),
        (own, None, &script_of_own, &[77, 0, EAFNOSUPPORT, EINVAL]),
    ] {
        let mut config = with_perl(&lab, &format!("{script}; echo; echo done; exec sleep 1000"));
        config.spec.machine.confinement.seccomp = profile;
        config.spec.machine.confinement.no_new_privileges = no_new_privileges;
        let id = lab.run(config).await;
        lab.until_logged(&id, "done").await;
        assert_eq!(errors(&lab.log(&id).await.replace("done", "")), expected);
        assert_eq!(errors(&lab.exec(&id, exec(&["sh", "-c", script])).await.1), expected);
    }

    let mut config = lab.sh("true");
    config.spec.machine.confinement.seccomp = SeccompProfile::of(r#"{"defaultAction": "SCMP_ACT_NOTIFY"}"#);
    let error = lab.runtime.create(config).await.unwrap_err().to_string();
    assert!(error.contains("SCMP_ACT_NOTIFY needs a listener"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn own_lists_replace_the_hidden_paths() {
    if skip() {
        return;
    }
    let lab = Lab::new().await;
    let script = "head -c1 /proc/interrupts | wc -c; head -c1 /proc/meminfo | wc -c; \
         echo 99 > /proc/sys/net/ipv4/tcp_keepalive_time; echo $?";
    let (_, text) = lab.output(lab.sh(&format!("({script}) 2>/dev/null"))).await;
    assert_eq!(text, "0\n1\n1\n");
    let mut config = lab.sh(script);
    config.spec.machine.confinement.masked_paths = Some(vec!["/proc/meminfo".into()]);
    config.spec.machine.confinement.read_only_paths = Some(Vec::new());
    config.spec.machine.confinement.apparmor = Some("unconfined".into());
    assert_eq!(lab.output(config).await.1, "1\n0\n0\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_sees_its_cgroup_and_changes_it_only_if_allowed() {
    if skip() {
        return;
    }
    let lab = Lab::new().await;
    let limited = |script: &str| {
        let mut config = lab.sh(&format!("cd /sys/fs/cgroup; cd pids 2>/dev/null; {script}"));
        config.limits.pids = 77;
        config
    };
    let script = "cat pids.max; mkdir below 2>/dev/null; echo $?";
    assert_eq!(lab.output(limited(script)).await.1, "77\n1\n");
    for (privileged, writable, expected) in
        [(true, None, "77\n0\n"), (true, Some(false), "77\n1\n"), (false, Some(true), "77\n0\n")]
    {
        let mut config = limited(script);
        config.spec.machine.privileged = privileged;
        config.spec.machine.confinement.writable_cgroups = writable;
        assert_eq!(lab.output(config).await.1, expected, "{privileged} {writable:?}");
    }

    let mut private = limited("cat pids.max; cut -d: -f3 /proc/self/cgroup | sort -u");
    private.spec.machine.confinement.private_cgroups = true;
    assert_eq!(lab.output(private).await.1, "77\n/\n");
    let mut shared = limited("cat /proc/self/cgroup");
    shared.spec.machine.namespaces = [MachineNamespace::Cgroup].into();
    assert!(lab.output(shared).await.1.contains(&lab.config.daemon_id));
    assert_eq!(lab.leftovers(), Vec::<String>::new());
}
