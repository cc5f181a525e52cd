//! What is known of the time whatever the clock says: it is later than this program's build.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// By how much the clock of the machine that has built the program may have been ahead.
const BUILD_TOLERANCE: Duration = Duration::from_secs(24 * 3600);

/// A time that has certainly passed.
pub(crate) fn floor() -> SystemTime {
    let built = Duration::from_secs(env!("RN_BUILT_AT").parse().unwrap_or_default());
    UNIX_EPOCH + built.saturating_sub(BUILD_TOLERANCE)
}

/// The validity of a certificate that is issued at `now` and is to last for `wanted`. It is longer by as much as the clock is
/// known to be behind. What a machine issues in 1970 would otherwise have expired beyond renewal once its clock is set.
pub fn validity(wanted: Duration, now: SystemTime) -> Duration {
    wanted.saturating_add(floor().duration_since(now).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::issue::DEFAULT_VALIDITY;

    #[test]
    fn validity_grows_only_for_a_clock_before_the_build() {
        for now in [floor(), SystemTime::now(), SystemTime::now() + DEFAULT_VALIDITY] {
            assert_eq!(validity(DEFAULT_VALIDITY, now), DEFAULT_VALIDITY);
        }
        assert_eq!(UNIX_EPOCH + validity(DEFAULT_VALIDITY, UNIX_EPOCH), floor() + DEFAULT_VALIDITY);
    }
}
