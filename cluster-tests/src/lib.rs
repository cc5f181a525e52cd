//! Black-box tests of rn: real `rnd` processes in network namespaces, controlled with `rnctl`, and checked by sending
//! packets.
//!
//! Hosts and networks:
//!
//! * [`lan`]: an Ethernet segment with hosts on it, each a network namespace. [`site`]: what lies between them: NAT, a VPN,
//!   thin lines.
//! * [`host`]: one host with its daemon: start, stop, kill, `rnctl`. [`cluster`]: several hosts that form a swarm.
//! * [`vm`]: the same hosts as virtual machines with their own kernel and disk. Only `make test-vm` boots them.
//! * [`cgroup`]: limits the CPU time of hosts. [`unprivileged`]: hosts in user namespaces.
//!   [`encrypted`]: an encrypted overlay between hosts. [`kernel_limits`]: room for many hosts.
//! * [`image`]: the images that tasks run, made from Debian packages and this build's own test server.
//! * [`repository`]: scripts and data in the clone.
//!
//! Clients and other programs:
//!
//! * [`docker`]: Debian's `docker` client. [`client`]: the same commands with `rnctl` or `docker`. [`http`]: raw requests to
//!   the daemon's socket. [`pty`]: a terminal for a program.
//! * [`podman`]: another container runtime, connected through CNI. [`prometheus`]: service discovery and metrics.
//! * [`registry`]: Debian's docker-registry. [`external_ca`]: an external CA for nodes' certificates.
//! * [`apart`]: Debian packages that change a machine's files, each with its own copy of the file system.
//! * [`intruder`]: sends requests to managers with any certificate and headers. [`flood`]: many hostile clients at once.
//!
//! Measuring and checking:
//!
//! * [`probe`]: connections and queries from inside a namespace, without a process for each.
//! * [`connection`]: a TCP connection of which the test holds both ends.
//! * [`http_load`]: many clients at once; every request is accounted for. [`updates`]: updates a service under such a load.
//! * [`shutdown`]: shuts a machine down under such a load. [`takeover`]: takes a Docker swarm over under it.
//! * [`front`]: who holds a floating address, by the word of its neighbours.
//! * [`stray`]: packets of a connection that connection tracking rejects.
//! * [`translated`]: makes connections of this process behave like those of a container.
//! * [`wire`]: what crosses the segment, whether it is encrypted, and whether packets are lost.
//! * [`doctor`]: what `rnctl doctor` finds, and its repairs.
//! * [`leaderships`]: which manager was leader when, from the daemons' logs.
//! * [`inventory`]: lists what exists on a machine (links, mounts, cgroups, …), to prove that nothing is left behind.
//! * [`work`]: counts a daemon's passes, datagrams and system calls.
//! * [`wait`]: waits for a condition and reports why it did not hold. [`interrupt`]: cleans up after an interrupt.
//! * [`chaos`]: a random workload under random faults, and its judges.
//! * [`builds`]: generated Dockerfiles, built by rn and by dockerd. [`host_routing`]: generated hosts, with rn and without.
//!   [`borders`]: generated rules for what may enter and leave a swarm. [`seeds`]: runs such a generator from the command line.
//! * [`bench`]: shared code of the benchmarks in `benches/`.
//!
//! The tests do not use rn's own data structures, only what a user or another machine can see.

pub mod apart;
pub mod bench;
pub mod borders;
pub mod builds;
pub mod cgroup;
pub mod chaos;
pub mod client;
pub mod cluster;
pub mod connection;
pub mod diagnoses;
pub mod docker;
pub mod doctor;
pub mod encrypted;
pub mod external_ca;
pub mod flood;
pub mod front;
pub mod host;
pub mod host_routing;
pub mod http;
pub mod http_load;
pub mod image;
pub mod interrupt;
pub mod intruder;
pub mod inventory;
pub mod kernel_limits;
pub mod lan;
pub mod leaderships;
pub mod podman;
pub mod probe;
pub mod prometheus;
pub mod pty;
pub mod registry;
pub mod repository;
pub mod seeds;
pub mod shutdown;
pub mod site;
pub mod stand_in;
pub mod stray;
pub mod takeover;
pub mod translated;
pub mod unprivileged;
pub mod updates;
pub mod vm;
pub mod vpn;
pub mod wait;
pub mod wire;
pub mod work;

pub use client::Client;
pub use cluster::Cluster;
pub use host::Host;
pub use lan::{Lan, Namespace};
pub use site::Site;
