//! Exponential backoff for hint targets whose delivery failed.

use std::time::Duration;

use kv_core::backoff::Backoff;

use crate::runtime::env::Moment;

/// The delay after the first failure.
const FIRST: Duration = Duration::from_secs(1);

/// A target that failed and has not accepted a hint since.
#[derive(Clone, Debug)]
pub(super) struct Retry {
    backoff: Backoff,
    /// The earliest time of the next attempt.
    pub at: Moment,
    pub reason: String,
}

impl Retry {
    /// The state after another failure. The delay doubles, up to `longest`.
    pub fn after(before: Option<&Retry>, reason: String, now: Moment, longest: Duration) -> Retry {
        let mut backoff = before.map_or(Backoff::new(FIRST, longest), |retry| retry.backoff.clone());
        Retry { at: now + backoff.next_delay(), backoff, reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest() {
        let (now, longest) = (crate::runtime::env::now(), Duration::from_secs(5));
        let (mut last, mut pauses) = (None, vec![]);
        for _ in 0..40 {
            let retry = Retry::after(last.as_ref(), "refused".into(), now, longest);
            pauses.push((retry.at - now).as_secs());
            last = Some(retry);
        }
        assert_eq!(pauses[..4], [1, 2, 4, 5]);
        assert!(pauses[4..].iter().all(|pause| *pause == 5));
    }
}
