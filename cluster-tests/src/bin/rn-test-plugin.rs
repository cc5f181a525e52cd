//! A third-party driver for networks and addresses, which speaks Docker's plugin protocol: `rn-test-plugin SOCKET local|global`.
//!
//! Each network is a Linux bridge, and each container is connected to it by a veth pair. The parts of a swarm's network
//! are connected by VXLAN between the machines that the daemon has announced. Devices are created with `ip` and named
//! after the ids in the requests, so a restarted plugin finds them again. `--opt lie=WHAT` and `--ipam-opt lie=WHAT`
//! make the plugin misbehave; with `slow` it takes a second to take an endpoint or an address back. On a network without subnets it
//! chooses addresses itself, unless `--opt addresses=none`.
//!
//! `rn-test-plugin FILE tls` listens on TCP with mutual TLS, and writes its description to the JSON file.
//!
//! `rn-test-plugin SOCKET volumes DIR` is a volume driver instead. Its volumes are in `DIR/volumes`, and `DIR/mounts` has a
//! file for each `Mount` without its `Unmount`. An `Unmount` without a `Mount` leaves one there too.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs,
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr, TcpListener, TcpStream},
    os::unix::net::UnixListener,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::lan::ip;
use parking_lot::Mutex;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned, server::WebPkiClientVerifier};
use serde_json::{Value, json};

const PORT_MAP: &str = "com.docker.network.portmap";
/// The first three numbers of the addresses that it chooses itself.
const OWN_SUBNET: &str = "10.67.0";
const SLOW_RELEASE_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
struct State {
    /// The options of each network: the user's (`lie`) and the `vni` that `AllocateNetwork` returned.
    networks: HashMap<String, BTreeMap<String, String>>,
    gateways: HashMap<String, Vec<String>>,
    addrs: HashMap<String, String>,
    peers: BTreeSet<IpAddr>,
    /// Published ports of each endpoint, and the flags that stop their listeners.
    ports: HashMap<String, (Vec<Value>, Vec<Arc<AtomicBool>>)>,
    pools: HashMap<String, (String, BTreeSet<u8>)>,
}

struct Plugin {
    global: bool,
    volumes: Option<PathBuf>,
    state: Mutex<State>,
}

fn text<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().unwrap_or_default()
}

fn short(id: &str) -> &str {
    id.get(..10).unwrap_or(id)
}

/// Names of devices: a network's bridge and VXLAN device, and the two ends of an endpoint's veth pair.
fn bridge(network: &str) -> String {
    format!("tpb{}", short(network))
}
fn tunnel(network: &str) -> String {
    format!("tpx{}", short(network))
}
fn port(endpoint: &str) -> String {
    format!("tpp{}", short(endpoint))
}
fn device(endpoint: &str) -> String {
    format!("tpc{}", short(endpoint))
}

impl Plugin {
    fn option(&self, network: &str, name: &str) -> String {
        self.state.lock().networks.get(network).and_then(|o| o.get(name)).cloned().unwrap_or_default()
    }

    fn answer(&self, method: &str, request: &Value) -> Result<Value> {
        if let Some(dir) = &self.volumes {
            return answer_for_volumes(dir, method, request);
        }
        let (network, endpoint) = (text(request, "NetworkID"), text(request, "EndpointID"));
        match method {
            "Plugin.Activate" => Ok(json!({"Implements": ["NetworkDriver", "IpamDriver"]})),
            "NetworkDriver.GetCapabilities" => {
                let scope = if self.global { "global" } else { "local" };
                Ok(json!({"Scope": scope, "ConnectivityScope": scope}))
            }
            "NetworkDriver.AllocateNetwork" => Ok(json!({"Options": {"vni": "77"}})),
            "NetworkDriver.FreeNetwork" => Ok(json!({})),
            "NetworkDriver.Leave" => {
                if self.option(network, "lie") == "slow" {
                    thread::sleep(SLOW_RELEASE_TIME);
                }
                Ok(json!({}))
            }
            "NetworkDriver.CreateNetwork" => self.create_network(network, request),
            "NetworkDriver.DeleteNetwork" => {
                if self.global {
                    ip(&format!("link del {}", tunnel(network)))?;
                }
                ip(&format!("link del {}", bridge(network)))?;
                self.state.lock().networks.remove(network);
                Ok(json!({}))
            }
            "NetworkDriver.CreateEndpoint" => {
                if self.option(network, "lie") == "address" {
                    return Ok(json!({"Interface": {"Address": "10.99.99.99/24"}}));
                }
                let (port, device) = (port(endpoint), device(endpoint));
                ip(&format!("link add {port} type veth peer name {device}"))?;
                ip(&format!("link set {port} master {} up", bridge(network)))?;
                let addr =
                    text(&request["Interface"], "Address").split('/').next().unwrap_or_default().to_owned();
                let chooses = addr.is_empty() && self.option(network, "addresses") != "none";
                let addrs = &mut self.state.lock().addrs;
                let addr = if chooses { format!("{OWN_SUBNET}.{}", addrs.len() + 2) } else { addr };
                addrs.insert(endpoint.to_owned(), addr.clone());
                Ok(if chooses { json!({"Interface": {"Address": format!("{addr}/24")}}) } else { json!({}) })
            }
            "NetworkDriver.DeleteEndpoint" => {
                ip(&format!("link show {}", device(endpoint))).context("the interface has not come back")?;
                ip(&format!("link del {}", port(endpoint)))?;
                Ok(json!({}))
            }
            "NetworkDriver.Join" => self.join(network, endpoint, request),
            "NetworkDriver.ProgramExternalConnectivity" => self.publish(endpoint, request),
            "NetworkDriver.RevokeExternalConnectivity" => {
                let (_, ends) = self.state.lock().ports.remove(endpoint).unwrap_or_default();
                ends.iter().for_each(|end| end.store(true, Ordering::SeqCst));
                Ok(json!({}))
            }
            "NetworkDriver.EndpointOperInfo" => {
                let ports = self.state.lock().ports.get(endpoint).map(|(ports, _)| ports.clone());
                Ok(json!({"Value": {PORT_MAP: ports.unwrap_or_default()}}))
            }
            "NetworkDriver.DiscoverNew" | "NetworkDriver.DiscoverDelete" => {
                let data = &request["DiscoveryData"];
                if data["Self"] != true {
                    let addr: IpAddr = text(data, "Address").parse()?;
                    let mut state = self.state.lock();
                    let there = method.ends_with("New");
                    if if there { state.peers.insert(addr) } else { state.peers.remove(&addr) } {
                        state.networks.keys().for_each(|network| lead(network, addr, there));
                    }
                }
                Ok(json!({}))
            }
            "IpamDriver.GetDefaultAddressSpaces" => {
                Ok(json!({"LocalDefaultAddressSpace": "here", "GlobalDefaultAddressSpace": "there"}))
            }
            "IpamDriver.GetCapabilities" => {
                Ok(json!({"RequiresMACAddress": true, "RequiresRequestReplay": true}))
            }
            "IpamDriver.RequestPool" => self.pool(request),
            "IpamDriver.ReleasePool" => {
                let known = self.state.lock().pools.remove(text(request, "PoolID"));
                known.map(|_| json!({})).context("there is no such pool")
            }
            "IpamDriver.RequestAddress" => self.address(request),
            "IpamDriver.ReleaseAddress" => self.release(request),
            _ => bail!("no such method"),
        }
    }

    fn create_network(&self, network: &str, request: &Value) -> Result<Value> {
        let said = &request["Options"]["com.docker.network.generic"];
        let said: BTreeMap<String, String> = serde_json::from_value(said.clone())?;
        ensure!(said.get("lie").is_none_or(|lie| lie != "refuse"), "there is no room for it");
        let bridge = bridge(network);
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("link set {bridge} up"))?;
        if self.global {
            let vni = said.get("vni").context("nobody has allocated it")?;
            ip(&format!("link add {} type vxlan id {vni} dstport 4790", tunnel(network)))?;
            ip(&format!("link set {} master {bridge} up", tunnel(network)))?;
            self.state.lock().peers.iter().for_each(|addr| lead(network, *addr, true));
        } else {
            for data in request["IPv4Data"].as_array().into_iter().flatten() {
                let gateway = match text(data, "Pool") {
                    "0.0.0.0/0" => format!("{OWN_SUBNET}.1/24"),
                    _ => text(data, "Gateway").to_owned(),
                };
                ip(&format!("addr add {gateway} dev {bridge}"))?;
                let gateway = gateway.split('/').next().unwrap_or_default().to_owned();
                self.state.lock().gateways.entry(network.to_owned()).or_default().push(gateway);
            }
        }
        self.state.lock().networks.insert(network.to_owned(), said);
        Ok(json!({}))
    }

    fn join(&self, network: &str, endpoint: &str, request: &Value) -> Result<Value> {
        // Real plugins may enter the sandbox, so it must exist.
        let sandbox = text(request, "SandboxKey");
        ensure!(Path::new(sandbox).exists(), "there is no sandbox at {sandbox}");
        let addr = self.state.lock().addrs.get(endpoint).cloned().unwrap_or_default();
        let is_near = |gateway: &String| gateway.split('.').take(3).eq(addr.split('.').take(3));
        let gateways = self.state.lock().gateways.get(network).cloned().unwrap_or_default();
        let gateway = gateways.into_iter().find(is_near).unwrap_or_default();
        let named = |device: String, gateway: String| {
            json!({"InterfaceName": {"SrcName": device, "DstPrefix": "eth"}, "Gateway": gateway,
                   "StaticRoutes": [{"Destination": "10.123.0.0/16", "RouteType": 1}]})
        };
        Ok(match self.option(network, "lie").as_str() {
            "device" => named("nothing0".into(), gateway),
            "uplink" => named("eth0".into(), gateway),
            "gateway" => named(device(endpoint), "10.99.99.1".into()),
            "hang" => loop {
                thread::sleep(Duration::from_secs(60));
            },
            "json" => Value::String("garbage".into()),
            _ => named(device(endpoint), gateway),
        })
    }

    /// Publishes ports by forwarding connections in this process, like drivers without firewall rules.
    fn publish(&self, endpoint: &str, request: &Value) -> Result<Value> {
        let to = self.state.lock().addrs.get(endpoint).cloned().context("there is no such endpoint")?;
        let (mut ports, mut ends) = (Vec::new(), Vec::new());
        for wanted in request["Options"][PORT_MAP].as_array().into_iter().flatten() {
            let number =
                |name: &str| wanted[name].as_u64().and_then(|n| u16::try_from(n).ok()).unwrap_or_default();
            let listener = TcpListener::bind(("0.0.0.0", number("HostPort")))?;
            let mut bound = wanted.clone();
            bound["HostPort"] = listener.local_addr()?.port().into();
            ports.push(bound);
            let (end, to) = (Arc::new(AtomicBool::new(false)), format!("{to}:{}", number("Port")));
            ends.push(end.clone());
            listener.set_nonblocking(true)?;
            thread::spawn(move || {
                while !end.load(Ordering::SeqCst) {
                    match listener.accept() {
                        Ok((client, _)) => {
                            _ = thread::spawn({
                                let to = to.clone();
                                move || relay(client, &to)
                            })
                        }
                        Err(_) => thread::sleep(Duration::from_millis(5)),
                    }
                }
            });
        }
        self.state.lock().ports.insert(endpoint.to_owned(), (ports, ends));
        Ok(json!({}))
    }

    fn pool(&self, request: &Value) -> Result<Value> {
        ensure!(request["V6"] != true, "there is only IPv4");
        let mut state = self.state.lock();
        let n = (0..250).find(|n| !state.pools.contains_key(&n.to_string())).context("no pool is left")?;
        let subnet = match text(request, "Pool") {
            "" => format!("10.66.{n}.0/24"),
            wanted => wanted.to_owned(),
        };
        let lie = text(&request["Options"], "lie").to_owned();
        ensure!(!state.pools.values().any(|(pool, _)| pool.starts_with(&subnet)), "{subnet} is taken");
        // The only range that it knows is the first /30.
        let beyond = (4..255).filter(|_| !text(request, "SubPool").is_empty()).collect();
        state.pools.insert(n.to_string(), (format!("{subnet} {lie}"), beyond));
        Ok(json!({"PoolID": n.to_string(), "Pool": subnet}))
    }

    fn address(&self, request: &Value) -> Result<Value> {
        let mut state = self.state.lock();
        let (pool, taken) = state.pools.get_mut(text(request, "PoolID")).context("there is no such pool")?;
        let (subnet, lie) = pool.split_once(' ').context("a pool")?;
        let is_gateway = text(&request["Options"], "RequestAddressType") == "com.docker.network.gateway";
        let has_mac = !text(&request["Options"], "com.docker.network.endpoint.macaddress").is_empty();
        ensure!(is_gateway || has_mac || !text(request, "Address").is_empty(), "the MAC is missing");
        let base: Ipv4Addr = subnet.split('/').next().unwrap_or_default().parse()?;
        let [a, b, c, _] = base.octets();
        let last = match text(request, "Address") {
            "" => (1..255).find(|n| !taken.contains(n)).context("no address is left")?,
            wanted => wanted.parse::<Ipv4Addr>()?.octets()[3],
        };
        ensure!(taken.insert(last), "{a}.{b}.{c}.{last} is taken");
        let c = if lie == "outside" && !is_gateway { c.wrapping_add(1) } else { c };
        Ok(json!({"Address": format!("{a}.{b}.{c}.{last}/24")}))
    }

    fn release(&self, request: &Value) -> Result<Value> {
        let (pool, addr) = (text(request, "PoolID"), text(request, "Address").parse::<Ipv4Addr>()?);
        let [.., last] = addr.octets();
        let is_slow = self.state.lock().pools.get(pool).is_some_and(|(pool, _)| pool.ends_with(" slow"));
        let is_gateway = last == 1;
        if is_slow && !is_gateway {
            thread::sleep(SLOW_RELEASE_TIME);
        }
        if let Some((_, taken)) = self.state.lock().pools.get_mut(pool) {
            ensure!(taken.remove(&last), "{addr} is free");
        }
        Ok(json!({}))
    }
}

fn answer_for_volumes(dir: &Path, method: &str, request: &Value) -> Result<Value> {
    let (name, volumes, mounts) = (text(request, "Name"), dir.join("volumes"), dir.join("mounts"));
    [&volumes, &mounts].into_iter().try_for_each(fs::create_dir_all)?;
    let (volume, mount) = (volumes.join(name.replace('/', "%")), mounts.join(text(request, "ID")));
    let unmounted = dir.join(format!("unmounted-{}", text(request, "ID")));
    match method {
        "Plugin.Activate" => return Ok(json!({"Implements": ["VolumeDriver"]})),
        "VolumeDriver.Capabilities" => return Ok(json!({"Capabilities": {"Scope": "global"}})),
        "VolumeDriver.List" => {
            let names =
                fs::read_dir(volumes)?.flatten().map(|e| e.file_name().to_string_lossy().replace('%', "/"));
            return Ok(json!({"Volumes": Value::from_iter(names.map(|name| json!({"Name": name})))}));
        }
        "VolumeDriver.Create" => {
            ensure!(request["Opts"]["lie"] != "refuse", "there is no room for it");
            fs::create_dir(&volume)?;
        }
        _ if !volume.exists() => bail!("there is no volume {name}"),
        "VolumeDriver.Get" => return Ok(json!({"Volume": {"Name": name, "Status": {"kept": "well"}}})),
        "VolumeDriver.Remove" => fs::remove_dir_all(&volume)?,
        "VolumeDriver.Unmount" if mount.exists() => fs::rename(mount, unmounted)?,
        // The daemon repeats the call if either side was killed before the answer was noted.
        "VolumeDriver.Unmount" if unmounted.exists() => {}
        "VolumeDriver.Mount" | "VolumeDriver.Unmount" => drop(fs::File::create_new(mount)?),
        _ => bail!("no such method"),
    }
    Ok(json!({"Mountpoint": volume, "Err": null}))
}

/// Adds or removes a machine as a destination for broadcast frames.
fn lead(network: &str, addr: IpAddr, there: bool) {
    let what = if there { "append" } else { "del" };
    let line = format!("fdb {what} 00:00:00:00:00:00 dev {} dst {addr}", tunnel(network));
    let _ = Command::new("bridge").args(line.split(' ')).status();
}

fn relay(client: TcpStream, to: &str) {
    let _ = client.set_nonblocking(false);
    let Ok(server) = TcpStream::connect(to) else { return };
    let (Ok(mut a), Ok(mut b)) = (client.try_clone(), server.try_clone()) else { return };
    let (mut client, mut server) = (client, server);
    thread::spawn(move || {
        let _ = std::io::copy(&mut a, &mut server);
        let _ = server.shutdown(std::net::Shutdown::Write);
    });
    let _ = std::io::copy(&mut b, &mut client);
    let _ = client.shutdown(std::net::Shutdown::Write);
}

fn serve(plugin: &Plugin, mut stream: impl Read + Write) -> Result<()> {
    let mut request = Vec::new();
    let (head, body) = loop {
        let mut piece = [0; 4096];
        let length = stream.read(&mut piece)?;
        ensure!(length > 0, "cut off");
        request.extend_from_slice(piece.get(..length).unwrap_or_default());
        let text = String::from_utf8_lossy(&request).into_owned();
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length =
            head.to_lowercase().lines().find_map(|l| l.strip_prefix("content-length: ")?.parse().ok());
        if body.len() >= length.unwrap_or(0) {
            break (head.to_owned(), body.to_owned());
        }
    };
    let method = head.split([' ', '/']).nth(2).context("a method")?;
    let request: Value = serde_json::from_str(&body).unwrap_or_default();
    let (status, answer) = match plugin.answer(method, &request) {
        Ok(answer) => (200, answer),
        Err(error) if error.to_string() == "no such method" => (404, json!({})),
        Err(error) => (200, json!({"Err": format!("{error:#}")})),
    };
    println!("{method} {request} -> {answer}");
    let answer = answer.to_string();
    let length = answer.len();
    Ok(write!(
        stream,
        "HTTP/1.1 {status} x\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{answer}"
    )?)
}

/// Serves clients that have its own certificate, which the description names as theirs and as the CA.
fn serve_tls(plugin: &Plugin, description: &Path) -> Result<()> {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let (cert, key) = (description.with_extension("crt"), description.with_extension("key"));
    fs::write(&cert, own.cert.pem())?;
    fs::write(&key, own.signing_key.serialize_pem())?;
    let (provider, mut clients) = (tls_client::provider(), RootCertStore::empty());
    clients.add(own.cert.der().clone())?;
    let clients = WebPkiClientVerifier::builder_with_provider(clients.into(), provider.clone()).build()?;
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let der = own.signing_key.serialize_der().try_into().map_err(anyhow::Error::msg)?;
    let config =
        config.with_client_cert_verifier(clients).with_single_cert(vec![own.cert.der().clone()], der)?;
    let (config, listener) = (Arc::new(config), TcpListener::bind("127.0.0.1:0")?);
    let tls = json!({"CAFile": cert, "CertFile": cert, "KeyFile": key});
    let addr = format!("https://{}", listener.local_addr()?);
    fs::write(description, json!({"Addr": addr, "TLSConfig": tls}).to_string())?;
    for stream in listener.incoming() {
        if let Err(error) = serve(plugin, StreamOwned::new(ServerConnection::new(config.clone())?, stream?)) {
            eprintln!("{error:#}");
        }
    }
    Ok(())
}

fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let socket = args.next().context("rn-test-plugin SOCKET local|global|tls|volumes DIR")?;
    let (mode, volumes) = (args.next().unwrap_or_default(), args.next().map(PathBuf::from));
    let plugin = Arc::new(Plugin { global: mode == "global", volumes, state: Mutex::default() });
    if mode == "tls" {
        return serve_tls(&plugin, Path::new(&socket));
    }
    let _ = fs::remove_file(&socket);
    let listener = UnixListener::bind(&socket)?;
    for stream in listener.incoming() {
        let (plugin, stream) = (plugin.clone(), stream?);
        thread::spawn(move || {
            if let Err(error) = serve(&plugin, stream) {
                eprintln!("{error:#}");
            }
        });
    }
    Ok(())
}
