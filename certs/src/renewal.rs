//! When to renew a certificate. Only computes times.

use std::time::{Duration, SystemTime};

use crate::{Peer, root::BACKDATE};

/// Time until the renewal: at a point between 50 % and 80 % of the certificate's life. `jitter` in 0..=1 chooses that point,
/// so that nodes that joined together do not renew together. Zero if it has passed, or if the certificate is dated in the future.
pub fn wait(certificate: &Peer, now: SystemTime, jitter: f64) -> Duration {
    if !certificate.is_valid_at(now) {
        return Duration::ZERO;
    }
    // Counted from the issue, not from the backdated start: a certificate for one hour would otherwise be half expired when
    // new.
    let issued = certificate.not_before + BACKDATE;
    let life = certificate.not_after.duration_since(issued).unwrap_or_default();
    let due = issued + life.mul_f64(0.5 + 0.3 * jitter.clamp(0.0, 1.0));
    due.duration_since(now).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proto::model::{ClusterId, NodeId, Role};

    use super::*;

    fn certificate(life: Duration) -> (Peer, SystemTime) {
        let issued = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        let peer = Peer {
            node_id: NodeId::random(),
            role: Role::Worker,
            cluster_id: ClusterId::random(),
            version: Default::default(),
            not_before: issued - BACKDATE,
            not_after: issued + life,
        };
        (peer, issued)
    }

    proptest! {
        #[test]
        fn renewal_falls_between_half_and_four_fifths(hours in 1u64..10_000, jitter in 0.0f64..=1.0, passed in 0.0f64..2.0) {
            let life = Duration::from_secs(hours * 3600);
            let (peer, issued) = certificate(life);
            let fresh = wait(&peer, issued, jitter);
            prop_assert!(fresh >= life.mul_f64(0.499) && fresh <= life.mul_f64(0.801));
            let later = wait(&peer, issued + life.mul_f64(passed), jitter);
            prop_assert!(later <= fresh);
            prop_assert!(passed < 0.81 || later.is_zero());
        }
    }

    #[test]
    fn certificate_of_the_future_is_due_at_once() {
        let (peer, issued) = certificate(Duration::from_secs(24 * 3600));
        assert!(!wait(&peer, issued - BACKDATE, 0.0).is_zero());
        assert!(wait(&peer, issued - BACKDATE * 2, 0.0).is_zero());
    }
}
