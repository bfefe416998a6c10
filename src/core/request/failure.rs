//! Request errors, and whether a failed request took effect or may be retried.

use serde::{Deserialize, Serialize};

use super::Kind;
use super::wire::{BUCKET_FULL, DENIED};
use crate::access::Denied;
use crate::collection::{PageError, WRONG_TYPE};
use crate::id::{Epoch, NodeId, Partition};

/// Why a request failed.
///
/// Unless [`Failure::outcome_unknown`] is true, the request had no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(remote = "Self")]
pub enum Failure {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The causal context is malformed or was not issued for this key.
    #[error("bad context: {0}; read the key again and use the context that the read returns")]
    BadContext(String),
    /// The size limit of a bucket name, key, value, metadata or object is exceeded.
    #[error("{what} has {bytes} bytes, the limit is {limit}")]
    TooLarge { what: String, bytes: u64, limit: u64 },
    /// The write would exceed the limit on siblings or on context entries.
    #[error(
        "the key would have {have} {what}, the limit is {limit}; read it and write the resolved value with the context \
         of that read"
    )]
    TooMany { what: String, have: u32, limit: u32 },
    /// The backup to merge is so old that tombstones written since may have been reaped.
    #[error(
        "this data is {} old and tombstones may be purged after {}; restoring it could resurrect deleted keys",
        rough_duration(*age_ms),
        rough_duration(*age_ms_max)
    )]
    Outdated { age_ms: u64, age_ms_max: u64 },
    /// The request needs a single value, but the key has siblings.
    #[error("the key has {count} siblings; read it and write the resolved value with the context of that read")]
    Siblings { count: u32 },
    /// Too few replicas are available. This is reported as soon as it is certain, often before anything is sent.
    #[error(
        "{} quorum not met, {}, but {}{}",
        kind_word(*kind),
        quorum_clause(kind.letter(), (*needed, *got), (*primaries_needed, *primaries_got)),
        cause_clause(missing, unleased, *kind == Kind::Write && !*applied),
        outcome_clause(*kind, *applied)
    )]
    QuorumNotMet {
        kind: Kind,
        /// R or W.
        needed: u8,
        /// Replicas that had answered. Zero if the request was refused before it was sent.
        got: u8,
        /// PR or PW.
        primaries_needed: u8,
        /// Primaries that had answered with a lease.
        primaries_got: u8,
        /// Primaries that are unreachable or failed the request.
        missing: Vec<NodeId>,
        /// Primaries that answered without a lease, and so do not count towards PR or PW.
        unleased: Vec<NodeId>,
        /// Whether a replica may have stored the write anyway.
        applied: bool,
    },
    /// The deadline passed. The fields are as in [`Failure::QuorumNotMet`].
    #[error(
        "{} timed out after {after_ms} ms with {got} of {}={needed} answers{}{}",
        kind_word(*kind),
        kind.letter(),
        waiting_clause(waiting_for),
        outcome_clause(*kind, *applied)
    )]
    Timeout { kind: Kind, needed: u8, got: u8, waiting_for: Vec<NodeId>, after_ms: u32, applied: bool },
    /// The request needs primaries (PR or PW above zero), but the coordinating node has no lease, so the ring may have
    /// changed without its knowledge. `applied` is set if the lease expired after the write was sent.
    #[error(
        "node {node} cannot serve a strict {}: it has no lease from the coordination service, so its ring may be \
         stale{}",
        kind_word(*kind),
        outcome_clause(*kind, *applied)
    )]
    RingMayBeStale { kind: Kind, node: NodeId, applied: bool },
    /// The write may or may not have taken effect, for example because the link that forwarded it broke.
    #[error("the outcome is unknown: {0}")]
    OutcomeUnknown(String),
    /// The node reached a load limit. `limit` is usually its configuration key.
    #[error("overloaded: {limit} reached; try again in {retry_after_ms} ms")]
    Overloaded { limit: String, retry_after_ms: u32 },
    /// The node that had to start the write cannot, for example because its disk has failed.
    #[error("node {node} cannot serve this request: {reason}; nothing was written")]
    Unavailable { node: NodeId, reason: String },
    /// The sender's ring is older than the receiver's `epoch`. Reload the ring and retry.
    #[error("the key's partition moved at ring epoch {epoch}; retry the request")]
    Moved { epoch: Epoch },
    /// Too few primaries answered a listing. It can resume from the same position later, or through another node.
    #[error(
        "partition {partition} cannot be listed: {needed} of its {owners} primaries must answer{}",
        reason_clause(missing)
    )]
    NotCovered {
        partition: Partition,
        /// The bucket's R.
        needed: u8,
        /// The number of primaries.
        owners: u8,
        /// Primaries that did not answer, with the reasons. The listing fails early, so there may be more.
        missing: Vec<(NodeId, String)>,
    },
    /// The node is shutting down.
    #[error("the node is stopping")]
    ShuttingDown,
    // `super::wire` encodes the remaining variants.
    /// The caller's user was removed or lacks a permission.
    #[error("{DENIED}{0}")]
    #[serde(skip)]
    Denied(String),
    /// The key holds a value of another type. The details may be empty.
    #[error("{WRONG_TYPE}{separator}{0}", separator = if .0.is_empty() { "" } else { ": " })]
    #[serde(skip)]
    WrongType(String),
    /// The write would add data to a bucket that has exceeded `max_bytes`.
    #[error("{BUCKET_FULL}{0}")]
    #[serde(skip)]
    BucketFull(String),
    /// The replica lacks this version of a collection. One that has it can run the request.
    #[error("{}", unreadable(*node, PageError::Missing))]
    #[serde(skip)]
    MissingPages { node: NodeId },
    /// The replica's copy of a collection is damaged. Another replica can run the request.
    #[error("{}", unreadable(*node, PageError::Corrupt))]
    #[serde(skip)]
    CorruptPages { node: NodeId },
    /// A transaction has read too much of a collection.
    #[error("{}", unreadable(*node, PageError::ReadLimit))]
    #[serde(skip)]
    ReadLimit { node: NodeId },
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Failure {
        Failure::Denied(denied.to_string())
    }
}

impl Denied {
    /// The message for a client whose protocol has only text.
    pub fn told(&self) -> String {
        Failure::Denied(self.to_string()).to_string()
    }
}

/// The failure of a write that would add data to a bucket that has exceeded `max_bytes`.
pub fn bucket_full(bucket: &[u8]) -> Failure {
    Failure::BucketFull(format!(
        "bucket {} has exceeded its max_bytes; nothing was written. Delete keys or raise the limit",
        bucket.escape_ascii()
    ))
}

/// The failure of a command that was stopped at its time limit.
pub fn time_limit() -> Failure {
    Failure::Invalid(PageError::TimeLimit.to_string())
}

impl PageError {
    /// The failure of a request that met this error on `node`.
    pub fn failure(self, node: NodeId) -> Failure {
        match self {
            PageError::Missing => Failure::MissingPages { node },
            PageError::Corrupt => Failure::CorruptPages { node },
            PageError::ReadLimit => Failure::ReadLimit { node },
            PageError::TimeLimit => time_limit(),
            PageError::Unreadable(_) => Failure::Unavailable { node, reason: self.to_string() },
        }
    }

    /// The error, if a request failed for lack of pages. It had no effect, and a replica that has them can run it.
    pub fn of(failure: &Failure) -> Option<PageError> {
        match failure {
            Failure::MissingPages { .. } => Some(PageError::Missing),
            Failure::CorruptPages { .. } => Some(PageError::Corrupt),
            _ => None,
        }
    }
}

impl Failure {
    /// Whether the caller's user was removed or lacks a permission.
    pub fn is_denied(&self) -> bool {
        matches!(self, Failure::Denied(_))
    }

    /// Whether a write was refused because its bucket has exceeded `max_bytes`.
    pub fn is_bucket_full(&self) -> bool {
        matches!(self, Failure::BucketFull(_))
    }

    /// Whether the request was refused as invalid or denied, for the type of its key, or for a full bucket.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Failure::Invalid(_) | Failure::Denied(_) | Failure::WrongType(_) | Failure::BucketFull(_))
    }

    /// Whether the operation may have taken effect despite the error. Do not resend such a write as a new one.
    pub fn outcome_unknown(&self) -> bool {
        match self {
            Failure::QuorumNotMet { applied, .. }
            | Failure::Timeout { applied, .. }
            | Failure::RingMayBeStale { applied, .. } => *applied,
            Failure::OutcomeUnknown(_) => true,
            _ => false,
        }
    }

    /// Whether the same request may succeed later, or elsewhere, without risk of taking effect twice.
    pub fn retryable(&self) -> bool {
        let transient = !matches!(
            self,
            Failure::BadContext(_)
                | Failure::TooLarge { .. }
                | Failure::TooMany { .. }
                | Failure::Outdated { .. }
                | Failure::Siblings { .. }
        );
        transient && !self.is_refusal() && !self.outcome_unknown()
    }

    /// Whether another node may succeed immediately: the request had no effect, and the cause may be local to this node
    /// (its links, its lease or its disk).
    pub fn may_succeed_elsewhere(&self) -> bool {
        matches!(
            self,
            Failure::QuorumNotMet { applied: false, .. }
                | Failure::RingMayBeStale { applied: false, .. }
                | Failure::Unavailable { .. }
                | Failure::MissingPages { .. }
                | Failure::CorruptPages { .. }
                | Failure::ReadLimit { .. }
                | Failure::NotCovered { .. }
                | Failure::ShuttingDown
        )
    }
}

fn unreadable(node: NodeId, error: PageError) -> Failure {
    Failure::Unavailable { node, reason: error.to_string() }
}

fn kind_word(kind: Kind) -> &'static str {
    match kind {
        Kind::Read => "read",
        Kind::Write => "write",
    }
}

/// Formats a duration in the largest unit that fits at least twice.
fn rough_duration(ms: u64) -> String {
    const UNITS: [(u64, &str); 3] = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes")];
    let unit = UNITS.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms);
    unit.map_or_else(|| format!("{} seconds", ms / 1000), |(unit_ms, name)| format!("{} {name}", ms / unit_ms))
}

fn plural<'a>(count: usize, one: &'a str, several: &'a str) -> &'a str {
    if count == 1 { one } else { several }
}

fn node_list(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    format!("{} {}", plural(ids.len(), "node", "nodes"), ids.join(", "))
}

fn waiting_clause(nodes: &[NodeId]) -> String {
    if nodes.is_empty() { String::new() } else { format!(" (waiting for {})", node_list(nodes)) }
}

fn reason_clause(missing: &[(NodeId, String)]) -> String {
    let reasons: Vec<String> = missing.iter().map(|(node, why)| format!("node {node} ({why})")).collect();
    if reasons.is_empty() { String::new() } else { format!(", and there is no answer from {}", reasons.join(", ")) }
}

fn outcome_clause(kind: Kind, applied: bool) -> &'static str {
    match (kind, applied) {
        (Kind::Read, _) => "",
        (Kind::Write, true) => "; the outcome is unknown",
        (Kind::Write, false) => "; nothing was written",
    }
}

/// Names the threshold that was missed. A count of zero answers is left out: it means that the request failed before
/// any replica could answer, not that all are down.
fn quorum_clause(letter: char, (needed, got): (u8, u8), (primaries_needed, primaries_got): (u8, u8)) -> String {
    let replicas = format!("{needed} {}", plural(needed.into(), "replica", "replicas"));
    let primaries = format!("{primaries_needed} {}", plural(primaries_needed.into(), "primary", "primaries"));
    let (clause, counted) = match primaries_needed {
        0 => (format!("{letter}={needed}: needs {replicas}"), got),
        _ if got >= needed => (format!("P{letter}={primaries_needed}: needs {primaries}"), primaries_got),
        _ if primaries_needed >= needed => (format!("{letter}={needed}: needs {primaries}"), primaries_got),
        _ => (format!("{letter}={needed}: needs {replicas} including {primaries}"), got),
    };
    if counted == 0 { clause } else { format!("{clause} (got {counted})") }
}

/// Names the primaries that do not count. If the request `is_unsent`, none of them can have failed it.
fn cause_clause(missing: &[NodeId], unleased: &[NodeId], is_unsent: bool) -> String {
    let mut causes = vec![];
    if !missing.is_empty() {
        let or_failed = if is_unsent { "" } else { " or failed" };
        causes.push(format!("{} {} unreachable{or_failed}", node_list(missing), plural(missing.len(), "is", "are")));
    }
    if !unleased.is_empty() {
        causes.push(format!("{} {} no lease", node_list(unleased), plural(unleased.len(), "has", "have")));
    }
    if causes.is_empty() { "too few are available to this node".into() } else { causes.join(" and ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn not_met(got: u8, primaries: (u8, u8), missing: &[u32], unleased: &[u32]) -> Failure {
        let nodes = |ids: &[u32]| ids.iter().copied().map(NodeId).collect();
        Failure::QuorumNotMet {
            kind: Kind::Write,
            needed: 2,
            got,
            primaries_needed: primaries.0,
            primaries_got: primaries.1,
            missing: nodes(missing),
            unleased: nodes(unleased),
            applied: true,
        }
    }

    #[test]
    fn a_failed_quorum_names_the_threshold_and_the_nodes() {
        let sentences = [
            (
                not_met(1, (0, 1), &[2, 3], &[]),
                "W=2: needs 2 replicas (got 1), but nodes 2, 3 are unreachable or failed",
            ),
            (not_met(2, (2, 1), &[3], &[]), "PW=2: needs 2 primaries (got 1), but node 3 is unreachable or failed"),
            (not_met(3, (2, 1), &[], &[2, 3]), "PW=2: needs 2 primaries (got 1), but nodes 2, 3 have no lease"),
            (
                not_met(1, (2, 0), &[3], &[2]),
                "W=2: needs 2 primaries, but node 3 is unreachable or failed and node 2 has no lease",
            ),
        ];
        for (failure, sentence) in sentences {
            assert_eq!(failure.to_string(), format!("write quorum not met, {sentence}; the outcome is unknown"));
        }
    }

    #[test]
    fn a_request_refused_before_sending_reports_no_answer_count() {
        let refused = |kind, primaries_needed, missing: &[NodeId]| {
            let (needed, got, primaries_got, missing, unleased, applied) = (3, 0, 0, missing.to_vec(), vec![], false);
            Failure::QuorumNotMet { kind, needed, got, primaries_needed, primaries_got, missing, unleased, applied }
                .to_string()
        };
        assert_eq!(
            refused(Kind::Write, 0, &[NodeId(3)]),
            "write quorum not met, W=3: needs 3 replicas, but node 3 is unreachable; nothing was written"
        );
        assert_eq!(
            refused(Kind::Read, 1, &[NodeId(3)]),
            "read quorum not met, R=3: needs 3 replicas including 1 primary, but node 3 is unreachable or failed"
        );
        assert_eq!(
            refused(Kind::Write, 3, &[]),
            "write quorum not met, W=3: needs 3 primaries, but too few are available to this node; nothing was written"
        );
    }

    #[test]
    fn a_failed_listing_names_the_missing_primaries() {
        let missing = vec![(NodeId(2), "unreachable".into()), (NodeId(3), "late".into())];
        let failure = Failure::NotCovered { partition: Partition(17), needed: 2, owners: 3, missing };
        let sentence = "partition 17 cannot be listed: 2 of its 3 primaries must answer, and there is no answer from \
                        node 2 (unreachable), node 3 (late)";
        assert_eq!(failure.to_string(), sentence);
        assert!(failure.retryable());
    }

    #[test]
    fn a_stale_ring_is_retried_unless_the_write_was_applied() {
        let stale = |kind, applied| Failure::RingMayBeStale { kind, node: NodeId(2), applied };
        assert_eq!(
            stale(Kind::Write, false).to_string(),
            "node 2 cannot serve a strict write: it has no lease from the coordination service, so its ring may be \
             stale; nothing was written"
        );
        assert!(stale(Kind::Read, false).retryable() && stale(Kind::Write, false).retryable());
        let applied = stale(Kind::Write, true);
        assert!(applied.outcome_unknown() && !applied.retryable(), "{applied}");
    }
}
