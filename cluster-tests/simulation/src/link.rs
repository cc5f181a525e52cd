//! A host's link to the network, if its bandwidth is limited. In each direction, packets wait their turn in a queue that never
//! drops one: the deepest that a router could have.

/// Bytes of data in a packet.
pub const SEGMENT: usize = 1448;
/// Bytes of headers in a packet.
const HEADERS: usize = 66;

/// One direction of a link.
#[derive(Debug, Default)]
pub struct Queue {
    /// When everything in it has been sent, in microseconds.
    empty_at: u64,
    /// Bytes that have entered it, with their headers.
    pub carried: u64,
}

impl Queue {
    /// Adds data at `now`, and returns when it has passed at `bandwidth` bytes a second.
    pub fn pass(&mut self, now: u64, data: usize, bandwidth: u64) -> u64 {
        let bytes = (data + data.div_ceil(SEGMENT).max(1) * HEADERS) as u64;
        self.carried += bytes;
        self.empty_at = self.empty_at.max(now) + bytes * 1_000_000 / bandwidth;
        self.empty_at
    }
}
