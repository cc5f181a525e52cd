//! How much a connection may hand to the network. Pure; callers pass in the time.
//!
//! TCP sends until the queue of the slowest link overflows, and the kernel takes megabytes beyond that. On a thin line both hold
//! seconds of data, behind which heartbeats, votes and gossip would wait. So a connection only has as much on its way as the path
//! has lately delivered in one and a half round trips and [`QUEUE_DELAY`]. On a path with room to spare, that
//! doubles with each round trip.

use std::time::Duration;

use tokio::time::Instant;

use super::stack::SendQueue;

/// The delay that all connections together add at the slowest link, beside that of their [`MIN_SEGMENTS`].
const QUEUE_DELAY: Duration = Duration::from_millis(50);
/// Segments that are allowed on top of what was measured. They give each connection an equal share, and are more than a receiver
/// holds back its acknowledgement for.
const MIN_SEGMENTS: usize = 4;

/// The send window of one connection.
#[derive(Debug)]
pub(super) struct SendWindow {
    /// Bytes that the path delivers in the time that they may take.
    capacity: usize,
    /// When this round began, and the bytes that were acknowledged since. It ends when those are a window, or all.
    round: (Instant, usize),
    /// Unacknowledged bytes at the last measurement, and those that were written since.
    in_flight: usize,
    /// Bytes that may be written without another measurement, and until when.
    credit: (usize, Instant),
}

impl SendWindow {
    pub(super) fn new(now: Instant) -> Self {
        Self { capacity: 0, round: (now, 0), in_flight: 0, credit: (0, now) }
    }

    /// Bytes that may be written now, by the last measurement.
    pub(super) fn credit(&self, now: Instant) -> usize {
        if now < self.credit.1 { self.credit.0 } else { 0 }
    }

    pub(super) fn wrote(&mut self, bytes: usize) {
        self.in_flight += bytes;
        self.credit.0 = self.credit.0.saturating_sub(bytes);
    }

    /// Renews the credit, and returns the bytes that were acknowledged since the last time. `has_waited`: the writer has been
    /// held up since then.
    pub(super) fn measure(&mut self, queue: SendQueue, has_waited: bool, now: Instant) -> usize {
        let acknowledged = self.in_flight.saturating_sub(queue.unacknowledged);
        let (least, target) = (MIN_SEGMENTS * queue.segment, queue.round_trip * 3 / 2 + QUEUE_DELAY);
        let is_drained = queue.unacknowledged <= queue.segment;
        self.round.1 += acknowledged;
        // Only a whole window tells the rate: connections that share a link get their acknowledgements in turns.
        if is_drained || self.round.1 >= least + self.capacity {
            let (began, delivered) = std::mem::replace(&mut self.round, (now, 0));
            // If the path has run empty while the writer waited, this process was late, which says nothing against the path.
            let lowest = if is_drained && has_waited { 1.0 } else { 0.0 };
            let gain = target.div_duration_f64(now - began).clamp(lowest, 2.0);
            self.capacity = (delivered as f64 * gain) as usize;
        }
        self.in_flight = queue.unacknowledged;
        let room = (least + self.capacity).saturating_sub(self.in_flight);
        self.credit = (if room < queue.segment { 0 } else { room }, now + target);
        acknowledged
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Connections that write all they may to one link for 20 s, and look every `tick`. Returns the share of the link that each
    /// has used in the second half, and the longest delay in the link's queue.
    fn saturate(
        connections: usize,
        bandwidth: f64,
        round_trip: Duration,
        tick: Duration,
    ) -> (Vec<f64>, Duration) {
        let start = Instant::now();
        let (half, end) = (start + 10_000 * MS, start + 20_000 * MS);
        let connection = |_| (SendWindow::new(start), VecDeque::<(Instant, usize)>::new(), 0.0);
        let mut all: Vec<_> = (0..connections).map(connection).collect();
        let (mut now, mut empty_at, mut worst) = (start, start, Duration::ZERO);
        while now < end {
            for (window, sent, share) in &mut all {
                sent.retain(|(acknowledged_at, _)| *acknowledged_at > now);
                let unacknowledged = sent.iter().map(|(_, bytes)| bytes).sum();
                window.measure(SendQueue { unacknowledged, segment: 1448, round_trip }, true, now);
                while window.credit(now) > 0 {
                    let bytes = window.credit(now).min((bandwidth / 500.0) as usize);
                    window.wrote(bytes);
                    empty_at = empty_at.max(now) + Duration::from_secs_f64(bytes as f64 / bandwidth);
                    sent.push_back((empty_at + round_trip, bytes));
                    *share += if now >= half { bytes as f64 / bandwidth / 10.0 } else { 0.0 };
                }
            }
            worst = worst.max(empty_at - now);
            now += tick;
        }
        (all.into_iter().map(|(.., share)| share).collect(), worst)
    }

    #[test]
    fn window_fills_any_link_and_keeps_its_queue_short() {
        for bandwidth in [125e3, 250e3, 12e6, 1e9] {
            for round_trip in [MS / 10, 20 * MS, 150 * MS] {
                let (shares, delay) = saturate(1, bandwidth, round_trip, 4 * MS);
                assert!(
                    shares[0] > 0.95 && delay < 250 * MS,
                    "{bandwidth} {round_trip:?}: {shares:?} {delay:?}"
                );
            }
        }
    }

    #[test]
    fn windows_share_a_link_evenly() {
        let (shares, delay) = saturate(8, 250e3, MS, 4 * MS);
        assert!(shares.iter().all(|share| *share > 0.1) && delay < 400 * MS, "{shares:?} {delay:?}");
    }

    #[test]
    fn window_of_a_starved_process_grows() {
        let (start, mut written) = (Instant::now(), 0);
        let mut window = SendWindow::new(start);
        let empty = SendQueue { unacknowledged: 0, segment: 1448, round_trip: MS };
        for now in (0..10).map(|n| start + 500 * MS * n) {
            window.measure(empty, true, now);
            assert!(window.credit(now) > written);
            written = window.credit(now);
            window.wrote(written);
        }
    }

    #[test]
    fn window_is_small_again_after_a_pause() {
        let start = Instant::now();
        let mut window = SendWindow::new(start);
        let empty = SendQueue { unacknowledged: 0, segment: 1448, round_trip: MS };
        window.wrote(1 << 20);
        window.measure(empty, true, start + MS);
        assert!(window.credit(start + MS) > 1 << 20);
        let later = start + 60_000 * MS;
        assert_eq!(window.credit(later), 0);
        window.measure(empty, false, later);
        assert!(window.credit(later) < 8 << 10);
    }
}
