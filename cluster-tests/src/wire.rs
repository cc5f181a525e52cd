//! Checks whether traffic between hosts is encrypted and whether packets are lost. Packets are counted at the segment's
//! switch, which all packets between hosts pass. Losses are found by containers that ping each other all the time.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::{
    Host, Lan,
    image::IMAGE,
    lan::{command, run},
    wait,
};

/// The UDP port of the daemon's WireGuard device.
pub const WIREGUARD: u16 = 51820;

/// Counts the frames of one overlay.
pub struct Wire(PathBuf);

/// The packets since the counting began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Crossed {
    /// Unencrypted VXLAN packets of the overlay.
    pub clear: u64,
    /// Packets of ESP and WireGuard.
    pub encrypted: u64,
    /// WireGuard handshakes, which change the keys.
    pub handshakes: u64,
    /// Fragments of packets that were too large.
    pub fragments: u64,
}

impl Wire {
    /// Starts counting. `vni` is the overlay's VNI. The chain has priority 10, because with `br_netfilter`, frames skip
    /// chains of priority 0.
    pub fn watch(lan: &Lan, vni: u32) -> Result<Self> {
        let wire = Self(lan.ns().path());
        let script = format!(
            "add table bridge wire
delete table bridge wire
table bridge wire {{
 counter clear {{ }}
 counter encrypted {{ }}
 counter handshakes {{ }}
 counter fragments {{ }}
 chain forward {{
  type filter hook forward priority 10
  udp dport 4789 @th,96,24 {vni} counter name clear
  meta l4proto esp counter name encrypted
  udp dport {WIREGUARD} counter name encrypted
  udp dport {WIREGUARD} @th,64,8 1 counter name handshakes
  ip frag-off & 0x3fff != 0 counter name fragments
  exthdr frag exists counter name fragments
 }}
}}"
        );
        run(command(&wire.0, "nft").arg(script))?;
        Ok(wire)
    }

    /// The packets that were counted so far.
    pub fn crossed(&self) -> Result<Crossed> {
        let count = |name: &str| -> Result<u64> {
            let listed = run(command(&self.0, "nft").args(["list", "counter", "bridge", "wire", name]))?;
            let text = String::from_utf8_lossy(&listed.stdout).into_owned();
            let mut words = text.split_whitespace().skip_while(|word| *word != "packets");
            words.nth(1).and_then(|n| n.parse().ok()).with_context(|| format!("{name}: {text}"))
        };
        Ok(Crossed {
            clear: count("clear")?,
            encrypted: count("encrypted")?,
            handshakes: count("handshakes")?,
            fragments: count("fragments")?,
        })
    }

    /// Checks that at least `many` encrypted packets were counted, but no unencrypted ones and no fragments.
    pub fn is_sealed(&self, many: u64) -> Result<()> {
        let crossed = self.crossed()?;
        println!("{crossed:?}");
        ensure!(
            crossed.clear == 0 && crossed.fragments == 0 && crossed.encrypted >= many,
            "of at least {many}: {crossed:?}"
        );
        Ok(())
    }
}

/// A container that pings an address five times a second. A ping without an answer leaves a gap in the sequence numbers
/// that it prints.
pub struct Pings(String);

impl Pings {
    /// Starts the container, and waits for its first answer.
    pub fn start(host: &Host, name: &str, network: &str, to: &str) -> Result<Self> {
        let run = ["run", "-d", "--name", name, "--network", network, IMAGE, "ping", "-i", "0.2", to];
        host.rnctl(&run)?;
        let pings = Self(name.to_owned());
        wait::until(&format!("{to} answers {name}"), wait::LONG, || {
            ensure!(!pings.answered(host)?.is_empty(), "not yet");
            Ok(())
        })?;
        Ok(pings)
    }

    /// The sequence numbers of the pings that were answered.
    fn answered(&self, host: &Host) -> Result<Vec<u64>> {
        let text = host.rnctl(&["logs", &self.0])?;
        let number = |line: &str| line.split_once("seq=")?.1.split(' ').next()?.parse().ok();
        Ok(text.lines().filter_map(number).collect())
    }

    /// Waits until so many more pings were answered.
    pub fn wait_more(&self, host: &Host, more: usize) -> Result<()> {
        let before = self.answered(host)?.len();
        wait::until(&format!("{} gets {more} more answers", self.0), wait::LONG, || {
            let since = self.answered(host)?.len() - before;
            ensure!(since >= more, "only {since}");
            Ok(())
        })
    }

    /// Checks that every ping was answered, from the first one to one that is answered during this call.
    pub fn lost_none(&self, host: &Host) -> Result<()> {
        let before = self.answered(host)?.len();
        wait::until(&format!("every ping of {} is answered", self.0), wait::SHORT, || {
            let mut answered = self.answered(host)?;
            ensure!(answered.len() > before, "it gets no more answers");
            // When the path changes, a ping can overtake one that is still on the slower path.
            answered.sort_unstable();
            let gaps: Vec<_> = answered.windows(2).filter(|pair| pair[1] != pair[0] + 1).collect();
            ensure!(gaps.is_empty(), "of {} pings, some are lost between {gaps:?}", answered.len());
            Ok(())
        })
    }
}
