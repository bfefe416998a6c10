//! The native protocol carries a locality as a reserved number of replicas.

use super::ReplicaChoice;
use crate::bucket::Locality;

const WITHIN_CLUSTER: u8 = 253;
const WITHIN_ZONE: u8 = 254;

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::msgpack;
    use crate::request::Options;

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
