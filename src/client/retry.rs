//! The retry policy.
//!
//! Reads can always be retried. A write is retried only if no replica can have it: it was never sent, or the node said
//! so. Otherwise the caller gets an unknown outcome.

use std::time::Duration;

use kv_core::id::Epoch;
use kv_core::mutant;
use kv_core::request::Failure;

use super::ClientError;

/// The result of one attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Outcome<T> {
    Answered(Result<T, Failure>),
    /// No byte of the request was written.
    NotSent(String),
    /// The request was written, and then the connection broke.
    Lost(String),
    /// The deadline passed.
    Late {
        sent: bool,
    },
}

/// The step after an attempt. Where a variant holds an error, the request fails with it if it cannot continue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Next<T> {
    Finish(Result<T, ClientError>),
    /// The node was unreachable: try another immediately.
    Unreached(String),
    /// The node returned an error: try another immediately.
    Elsewhere(ClientError),
    /// Fetch a ring of at least this epoch from the node, then retry.
    Refresh(Epoch, ClientError),
    /// Retry after a delay.
    After(Duration, ClientError),
}

/// `timeout` is the whole request's timeout, for error messages.
pub(crate) fn next_step<T>(is_write: bool, address: &str, timeout: Duration, outcome: Outcome<T>) -> Next<T> {
    let lost = |reason: String| ClientError::OutcomeUnknown { address: address.into(), reason };
    match outcome {
        Outcome::Answered(Ok(answer)) => Next::Finish(Ok(answer)),
        Outcome::Answered(Err(failure)) => step_after_failure(failure),
        Outcome::NotSent(reason) => Next::Unreached(reason),
        Outcome::Lost(reason) if is_write && !mutant!(RetryPut) => Next::Finish(Err(lost(reason))),
        Outcome::Lost(reason) => Next::Unreached(reason),
        Outcome::Late { sent: true } if is_write => {
            Next::Finish(Err(lost(format!("no response arrived within {} ms", timeout.as_millis()))))
        }
        Outcome::Late { .. } => Next::Finish(Err(ClientError::Timeout { address: address.into(), after: timeout })),
    }
}

fn step_after_failure<T>(failure: Failure) -> Next<T> {
    match failure {
        Failure::Overloaded { retry_after_ms, .. } => {
            Next::After(Duration::from_millis(retry_after_ms.into()), failure.into())
        }
        Failure::Moved { epoch } => Next::Refresh(epoch, failure.into()),
        failure if failure.may_succeed_elsewhere() => Next::Elsewhere(failure.into()),
        failure => Next::Finish(Err(failure.into())),
    }
}

#[cfg(test)]
mod tests {
    use kv_core::id::NodeId;
    use kv_core::request::{Answer, Kind};

    use super::*;

    type Outcome = super::Outcome<Answer>;

    const TIME: Duration = Duration::from_secs(1);

    fn quorum_not_met(applied: bool) -> Failure {
        Failure::QuorumNotMet {
            kind: Kind::Write,
            needed: 3,
            got: 2,
            primaries_needed: 0,
            primaries_got: 2,
            missing: vec![NodeId(3)],
            unleased: vec![],
            applied,
        }
    }

    fn ring_may_be_stale(applied: bool) -> Failure {
        Failure::RingMayBeStale { kind: Kind::Write, node: NodeId(1), applied }
    }

    #[test]
    fn a_write_that_may_be_applied_is_never_sent_again() {
        let unknown = [
            Outcome::Lost("it broke".into()),
            Outcome::Late { sent: true },
            Outcome::Answered(Err(quorum_not_met(true))),
            Outcome::Answered(Err(ring_may_be_stale(true))),
            Outcome::Answered(Err(Failure::OutcomeUnknown("the link broke".into()))),
        ];
        for outcome in unknown {
            match next_step(true, "a:1", TIME, outcome.clone()) {
                Next::Finish(Err(error)) => assert!(error.outcome_unknown() && !error.retryable(), "{error}"),
                next => panic!("{outcome:?} led to {next:?}"),
            }
        }
    }

    #[test]
    fn a_request_that_was_not_applied_is_retried() {
        assert!(matches!(next_step(true, "a:1", TIME, Outcome::NotSent("refused".into())), Next::Unreached(_)));
        assert!(matches!(next_step(false, "a:1", TIME, Outcome::Lost("it broke".into())), Next::Unreached(_)));
        let partition = kv_core::id::Partition(0);
        let not_covered = Failure::NotCovered { partition, needed: 2, owners: 3, missing: vec![] };
        for failure in [quorum_not_met(false), ring_may_be_stale(false), Failure::ShuttingDown, not_covered] {
            let next = next_step(true, "a:1", TIME, Outcome::Answered(Err(failure.clone())));
            assert_eq!(next, Next::Elsewhere(failure.into()));
        }
        let overloaded = Failure::Overloaded { limit: "limits.requests_max".into(), retry_after_ms: 7 };
        let next = next_step(true, "a:1", TIME, Outcome::Answered(Err(overloaded.clone())));
        assert_eq!(next, Next::After(Duration::from_millis(7), overloaded.into()));
    }

    #[test]
    fn an_invalid_request_is_not_retried() {
        for failure in [Failure::Invalid("w > n".into()), Failure::BadContext("cut".into())] {
            let next = next_step(false, "a:1", TIME, Outcome::Answered(Err(failure.clone())));
            assert_eq!(next, Next::Finish(Err(failure.into())));
        }
    }
}
