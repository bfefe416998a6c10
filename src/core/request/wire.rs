//! The parts of requests and failures that the native protocol has no field or variant for.
//!
//! It carries a locality as a reserved number of replicas, and some kinds of [`Failure`] as the text of `Invalid` or
//! `Unavailable`. Nodes and clients of every release compare these, so none may change.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Failure, ReplicaChoice};
use crate::bucket::Locality;
use crate::collection::{PageError, WRONG_TYPE};

const WITHIN_CLUSTER: u8 = 253;
const WITHIN_ZONE: u8 = 254;

pub(super) const DENIED: &str = "access denied: ";
pub(super) const BUCKET_FULL: &str = "OOM ";

impl From<Option<u8>> for ReplicaChoice {
    #[inline]
    fn from(n: Option<u8>) -> ReplicaChoice {
        match n {
            None => ReplicaChoice::Bucket,
            Some(WITHIN_CLUSTER) => ReplicaChoice::Within(Locality::Cluster),
            Some(WITHIN_ZONE) => ReplicaChoice::Within(Locality::Zone),
            Some(n) => ReplicaChoice::First(n),
        }
    }
}

impl From<ReplicaChoice> for Option<u8> {
    #[inline]
    fn from(choice: ReplicaChoice) -> Option<u8> {
        match choice {
            ReplicaChoice::Bucket => None,
            ReplicaChoice::Within(Locality::Cluster) => Some(WITHIN_CLUSTER),
            ReplicaChoice::Within(Locality::Zone) => Some(WITHIN_ZONE),
            // The node must still refuse so many primaries.
            ReplicaChoice::First(WITHIN_CLUSTER | WITHIN_ZONE) => Some(u8::MAX),
            ReplicaChoice::First(n) => Some(n),
        }
    }
}

/// What follows the prefix, if the text of an error or of a refused connection is a permission error.
pub fn denial_reason(text: &str) -> Option<&str> {
    text.strip_prefix(DENIED)
}

impl Failure {
    /// The failure that the text of a refusal stands for, as the native protocol or a Redis error reply has it.
    pub fn parse(text: &str) -> Failure {
        if let Some(reason) = denial_reason(text) {
            Failure::Denied(reason.into())
        } else if let Some(detail) = text.strip_prefix(WRONG_TYPE) {
            Failure::WrongType(detail.trim_start_matches([':', ';', ' ']).into())
        } else if let Some(reason) = text.strip_prefix(BUCKET_FULL) {
            Failure::BucketFull(reason.into())
        } else {
            Failure::Invalid(text.into())
        }
    }
}

impl Serialize for Failure {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Failure::serialize(encode(self).as_ref().unwrap_or(self), to)
    }
}

impl<'de> Deserialize<'de> for Failure {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Failure, D::Error> {
        Failure::deserialize(from).map(decode)
    }
}

/// `None` if the protocol has the variant.
fn encode(failure: &Failure) -> Option<Failure> {
    let unavailable = |node, error: PageError| Some(Failure::Unavailable { node, reason: error.to_string() });
    match *failure {
        Failure::Denied(_) | Failure::WrongType(_) | Failure::BucketFull(_) => {
            Some(Failure::Invalid(failure.to_string()))
        }
        Failure::MissingPages { node } => unavailable(node, PageError::Missing),
        Failure::CorruptPages { node } => unavailable(node, PageError::Corrupt),
        Failure::ReadLimit { node } => unavailable(node, PageError::ReadLimit),
        _ => None,
    }
}

fn decode(failure: Failure) -> Failure {
    match &failure {
        Failure::Invalid(text) => Failure::parse(text),
        Failure::Unavailable { node, reason } => [PageError::Missing, PageError::Corrupt, PageError::ReadLimit]
            .into_iter()
            .find(|error| error.to_string() == *reason)
            .map(|error| error.failure(*node))
            .unwrap_or(failure),
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;
    use crate::msgpack;
    use crate::request::Options;

    /// The variants in which release 0.1.7 sends these failures.
    #[derive(Serialize)]
    enum Sent {
        Invalid(&'static str),
        Unavailable(u32, &'static str),
    }

    #[test]
    fn failures_keep_their_bytes() {
        let node = NodeId(2);
        let read_limit =
            "the collection cannot be read: one request may read a quarter of limits.message_bytes_max of it";
        for (failure, sent) in [
            (Failure::Invalid("w=0".into()), Sent::Invalid("w=0")),
            (Failure::Denied("OOM x".into()), Sent::Invalid("access denied: OOM x")),
            (Failure::BucketFull("bucket b".into()), Sent::Invalid("OOM bucket b")),
            (
                Failure::WrongType(String::new()),
                Sent::Invalid("WRONGTYPE Operation against a key holding the wrong kind of value"),
            ),
            (
                Failure::WrongType("a hash".into()),
                Sent::Invalid("WRONGTYPE Operation against a key holding the wrong kind of value: a hash"),
            ),
            (Failure::MissingPages { node }, Sent::Unavailable(2, "the replica lacks this version of the collection")),
            (Failure::CorruptPages { node }, Sent::Unavailable(2, "the collection is corrupt")),
            (Failure::ReadLimit { node }, Sent::Unavailable(2, read_limit)),
            (Failure::Unavailable { node, reason: "OOM ".into() }, Sent::Unavailable(2, "OOM ")),
        ] {
            let bytes = rmp_serde::to_vec(&sent).unwrap();
            assert_eq!(rmp_serde::to_vec(&failure).unwrap(), bytes, "{failure:?}");
            assert_eq!(msgpack::decode::<Failure>(&bytes).unwrap(), failure);
        }
    }

    #[test]
    fn choices_of_replicas_keep_their_bytes() {
        let encode = |replicas| rmp_serde::to_vec(&Options { replicas, ..Options::default() }).unwrap();
        for (replicas, start) in [
            (ReplicaChoice::Bucket, &b"\x9b\xc0"[..]),
            (ReplicaChoice::First(2), b"\x9b\x02"),
            (ReplicaChoice::Within(Locality::Cluster), b"\x9b\xcc\xfd"),
            (ReplicaChoice::Within(Locality::Zone), b"\x9b\xcc\xfe"),
        ] {
            let bytes = encode(replicas);
            assert!(bytes.starts_with(start), "{replicas:?}: {bytes:x?}");
            assert_eq!(msgpack::decode::<Options>(&bytes).unwrap().replicas, replicas);
        }
        assert_eq!(encode(ReplicaChoice::First(254)), encode(ReplicaChoice::First(255)));
    }
}
