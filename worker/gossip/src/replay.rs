//! Replay protection: each datagram is accepted only once.

/// How late a datagram may arrive, counted in datagrams.
const WINDOW: u64 = 1024;

/// The counters seen from a sender: the highest one, and a bit for each of the [`WINDOW`] before it (RFC 4303, 3.4.3).
#[derive(Default)]
pub(super) struct Window {
    newest: u64,
    bits: [u64; (WINDOW / 64) as usize],
}

impl Window {
    /// Whether it was seen before, or is too old to tell.
    pub(super) fn seen(&self, counter: u64) -> bool {
        if counter > self.newest {
            return false;
        }
        if self.newest - counter >= WINDOW {
            return true;
        }
        let (word, bit) = Self::place(counter);
        self.bits[word] & bit != 0
    }

    /// Marks it as seen.
    pub(super) fn mark(&mut self, counter: u64) {
        if counter > self.newest {
            // Clear the bits that the new counters take over from old ones.
            // The sender counts its datagrams to all nodes, so in a large cluster most steps are long.
            let mut left = (counter - self.newest).min(WINDOW);
            while left > 0 {
                let first = counter - (left - 1);
                let count = left.min(64 - first % 64);
                self.bits[Self::place(first).0] &= !(u64::MAX >> (64 - count) << (first % 64));
                left -= count;
            }
            self.newest = counter;
        }
        let (word, bit) = Self::place(counter);
        self.bits[word] |= bit;
    }

    const fn place(counter: u64) -> (usize, u64) {
        let slot = counter % WINDOW;
        ((slot / 64) as usize, 1 << (slot % 64))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_window_takes_each_counter_once(counters in proptest::collection::vec(1u64..3000, 1..400)) {
            let mut window = Window::default();
            let mut seen = std::collections::HashSet::new();
            for counter in counters {
                let newest = window.newest;
                let fresh = !window.seen(counter);
                if fresh {
                    prop_assert!(seen.insert(counter));
                    window.mark(counter);
                } else {
                    prop_assert!(seen.contains(&counter) || newest - counter >= WINDOW);
                }
            }
        }
    }
}
