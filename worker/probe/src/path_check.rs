//! Judges the path from one node: small frames, full-size frames, TCP. A symptom counts once it has shown three times in a
//! row; further probes then look for its cause.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use diagnosis::facts::{Passage, Verdict};
use gossip::NodeFact;
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

use super::{
    endpoint::{Arrivals, Endpoint},
    exchange::{Exchange, Undecided},
    message::{Request, Sent},
    passage::Trace,
};

const SMALL: u32 = 64;
/// Small frames in a burst, which makes the number of lost ones a percentage.
const BURST: usize = 100;
/// With so many lost, a path is lossy. With `HEAVY`, the loss of large frames says nothing about their size.
const LOSSY: usize = 5;
const HEAVY: usize = 30;
/// How much later than the sender's answer its packets may arrive.
const ARRIVAL_TIMEOUT: Duration = Duration::from_millis(400);
/// A request for more frames waits for its turn.
const MAX_FRAMES_OUT_OF_TURN: usize = 3;
/// How long it waits at most, behind silent or distant nodes. The time varies so that not all stop waiting at once.
const TURN_TIMEOUT: Range<Duration> = Duration::from_millis(300)..Duration::from_millis(700);
const CONFIRMATIONS: usize = 3;
/// Sizes tried at once in the search for the MTU.
const SIZES_PER_ROUND: u32 = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Symptom {
    NoFrames,
    NoLargeFrames,
    Loss,
    NoTcp,
}

impl Symptom {
    fn of(verdict: &Verdict) -> Option<Self> {
        match verdict {
            Verdict::Works { .. } | Verdict::Unknown { .. } => None,
            Verdict::Blocked { .. } | Verdict::Intercepted | Verdict::Translated { .. } => {
                Some(Self::NoFrames)
            }
            Verdict::TooLarge { .. } => Some(Self::NoLargeFrames),
            Verdict::Lossy { .. } => Some(Self::Loss),
            Verdict::NoTcp { .. } => Some(Self::NoTcp),
        }
    }
}

/// The result of sending each kind of probe once.
struct Sample {
    symptom: Option<Symptom>,
    lost: usize,
    sent: Sent,
}

pub(crate) struct PathCheck<'a> {
    pub exchange: &'a Exchange,
    pub endpoint: &'a Endpoint,
    pub peer: &'a NodeFact,
    /// Held while a burst is on its way to this node.
    pub turn: &'a Mutex<()>,
}

impl PathCheck<'_> {
    /// The regular probe: as cheap as can be while nothing changes.
    pub async fn check(&self, before: Option<Verdict>) -> Result<Verdict, Undecided> {
        if let Some((symptom, before)) = before.and_then(|before| Some((Symptom::of(&before)?, before))) {
            let sample = self.sample().await?;
            // Any loss keeps a path lossy, or the condition would come and go at the threshold.
            if sample.symptom.or((sample.lost > 0).then_some(Symptom::Loss)) == Some(symptom) {
                return Ok(before);
            }
        } else {
            let request = Request { sizes: vec![SMALL, self.mtu()], tcp: Some(0), ..Request::default() };
            let (sent, arrivals) = self.round(request).await?;
            if arrivals.sizes.len() >= 2 && sent.written > 0 && arrivals.read == sent.written {
                return Ok(Verdict::Works { rtt_micros: sent.rtt_micros });
            }
        }
        self.examine().await
    }

    /// Judges afresh.
    pub async fn examine(&self) -> Result<Verdict, Undecided> {
        let mut seen = None;
        let (mut lost, mut mtu) = (0, 0);
        for _ in 0..CONFIRMATIONS {
            let sample = self.sample().await?;
            match sample.symptom {
                None => return Ok(Verdict::Works { rtt_micros: sample.sent.rtt_micros }),
                Some(symptom) if *seen.get_or_insert(symptom) != symptom => return Err(Undecided::Changing),
                Some(_) => (lost, mtu) = (lost + sample.lost, sample.sent.mtu.min(self.mtu())),
            }
        }
        match seen.ok_or(Undecided::Changing)? {
            Symptom::NoFrames => self.find_barrier().await,
            Symptom::NoLargeFrames => self.find_mtu(mtu).await,
            Symptom::Loss => Ok(Verdict::Lossy { lost, sent: CONFIRMATIONS * BURST }),
            Symptom::NoTcp => self.try_without_offload().await,
        }
    }

    /// Whether the largest frames that both nodes' routes allow arrive, whatever the MTU of the overlays is.
    pub async fn carries_widest(&self) -> Result<bool, Undecided> {
        let request =
            Request { sizes: vec![self.endpoint.widest], beyond_overlays: true, ..Request::default() };
        Ok(!self.round(request).await?.1.sizes.is_empty())
    }

    fn mtu(&self) -> u32 {
        self.endpoint.underlay.overlay_mtu
    }

    /// Bursts from three nodes at once overflow a socket of the default size, such as a VPN's, which then drops the tasks'
    /// packets too. The answer travels behind the frames, so with it they have left the queues.
    async fn ask_in_turn(&self, request: Request) -> Result<Sent, Undecided> {
        let _turn = match request.sizes.len() > MAX_FRAMES_OUT_OF_TURN {
            true => timeout(rand::random_range(TURN_TIMEOUT), self.turn.lock()).await.ok(),
            false => None,
        };
        self.exchange.ask(&self.peer.node, request).await
    }

    /// One request. Waits until all that was sent is here, or should be.
    async fn round(&self, mut request: Request) -> Result<(Sent, Arrivals), Undecided> {
        let mut arrivals = self.endpoint.expect(self.peer, &mut request).map_err(Undecided::Receiver)?;
        let frames = request.sizes.len();
        let sent = self.ask_in_turn(request).await?;
        let answered = Instant::now();
        loop {
            let waited = answered.elapsed();
            arrivals.count(self.mtu());
            if waited >= ARRIVAL_TIMEOUT || (arrivals.sizes.len() >= frames && arrivals.read >= sent.written)
            {
                return Ok((sent, arrivals));
            }
            sleep((waited + ARRIVAL_TIMEOUT / 16).min(ARRIVAL_TIMEOUT - waited)).await;
        }
    }

    async fn sample(&self) -> Result<Sample, Undecided> {
        // The large ones first: a limit on the rate of packets takes the last of a burst.
        let sizes = [vec![self.mtu(); 5], vec![SMALL; BURST]].concat();
        let (sent, arrivals) = self.round(Request { sizes, ..Request::default() }).await?;
        let small = arrivals.sizes.iter().filter(|size| **size == SMALL).count();
        let lost = BURST.saturating_sub(small);
        let symptom = if arrivals.sizes.is_empty() {
            Symptom::NoFrames
        } else if arrivals.sizes.len() == small && lost < HEAVY {
            Symptom::NoLargeFrames
        } else if lost >= LOSSY {
            Symptom::Loss
        } else {
            let (sent, arrivals) = self.round(Request { tcp: Some(0), ..Request::default() }).await?;
            let arrived = match sent.written {
                // If the first segment is here, the handshake has failed on the way back, which the peer judges.
                0 => self.endpoint.is_greeted(&arrivals).map_err(Undecided::Receiver)?,
                written => arrivals.read == written,
            };
            return Ok(Sample { symptom: (!arrived).then_some(Symptom::NoTcp), lost, sent });
        };
        Ok(Sample { symptom: Some(symptom), lost, sent })
    }

    async fn find_barrier(&self) -> Result<Verdict, Undecided> {
        // Their length tells these datagrams from those of other probes, even if their source is changed on the way.
        let size = SMALL + 2 * rand::random_range(1..400).min(self.mtu().saturating_sub(SMALL) / 2);
        let [probe, decoy] = self.endpoint.selectors(size);
        let trace = Trace::begin(self.endpoint.underlay.device.clone(), vec![probe, decoy]).await;
        let round = self.round(Request { sizes: vec![size; 3], traced: true, ..Request::default() }).await;
        let seen = trace.end().await;
        let (Sent { leaving, .. }, arrivals) = round?;
        if !arrivals.sizes.is_empty() {
            return Err(Undecided::Changing);
        }
        let Some(seen) = seen else { return Ok(Verdict::Blocked { leaving, arriving: None }) };
        let is_refused = |from| matches!(seen.arriving(probe, &[from]), Passage::Dropped(c) if c.table.starts_with("rn-vxlan"));
        if is_refused(self.peer.vtep) {
            return Err(Undecided::Receiver("this node does not count it as a member yet".into()));
        }
        if let Some(source) = seen.sources(probe).into_iter().find(|source| is_refused(*source)) {
            return Ok(Verdict::Translated { source });
        }
        let [arriving, decoy] = [probe, decoy].map(|selector| seen.arriving(selector, &[self.peer.vtep]));
        if (&leaving, &arriving) == (&Some(Passage::Passed), &Passage::Unseen) && decoy != Passage::Unseen {
            return Ok(Verdict::Intercepted);
        }
        Ok(Verdict::Blocked { leaving, arriving: Some(arriving) })
    }

    async fn find_mtu(&self, needed: u32) -> Result<Verdict, Undecided> {
        let (mut arrives, mut fails) = (SMALL, needed);
        while fails > arrives + 1 {
            let step = (fails - arrives).div_ceil(SIZES_PER_ROUND);
            let sizes = (arrives + step..fails).step_by(step as usize).flat_map(|size| [size; 2]).collect();
            let (_, arrivals) = self.round(Request { sizes, ..Request::default() }).await?;
            arrives = arrivals.sizes.into_iter().fold(arrives, u32::max);
            fails = fails.min(arrives + step);
        }
        let (sent, _) =
            self.round(Request { sizes: vec![SMALL], traced: true, ..Request::default() }).await?;
        let overhead = self.endpoint.underlay.overhead;
        Ok(Verdict::TooLarge { largest: arrives + overhead, needed: needed + overhead, route: sent.route })
    }

    async fn try_without_offload(&self) -> Result<Verdict, Undecided> {
        let request = Request {
            sizes: vec![SMALL],
            tcp: Some(0),
            without_offload: true,
            traced: true,
            ..Request::default()
        };
        let (sent, arrivals) = self.round(request).await?;
        let helps = self.endpoint.is_greeted(&arrivals).map_err(Undecided::Receiver)?;
        Ok(Verdict::NoTcp { offloaded_to: sent.route.filter(|_| helps).map(|route| route.device) })
    }
}
