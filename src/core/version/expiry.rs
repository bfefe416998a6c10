//! Stripping: dropping the bytes of expired values while keeping their version.
//!
//! A stripped sibling is an empty value that expired at time zero. Its dot and timestamp are unchanged, so the object
//! keeps its [clock](super::Clock) and merges as before, and each replica can strip on its own. No clock is slow enough
//! to read it as a value, on any release. A tombstone would not do, because a merge drops one that is beside a value.
//!
//! A mergeable value keeps its bytes until it is reaped, because a concurrent write with a longer TTL may revive it.
//! A command's string keeps its deadline as its metadata, because that also ends a concurrent counter.

use bytes::Bytes;

use super::{Object, Payload, Sibling};
use crate::collection::{self, merge};

const STRIPPED_EXPIRY_MS: Option<u64> = Some(0);

impl Sibling {
    pub fn is_stripped(&self) -> bool {
        self.expires_ms == STRIPPED_EXPIRY_MS
            && (self.value_bytes() == 0 || self.stripped_deadline_ms().is_some() || merge::value_of(self).is_some())
    }

    /// When a stripped string expired, if it has kept that.
    pub(crate) fn stripped_deadline_ms(&self) -> Option<u64> {
        let is_stripped = self.expires_ms == STRIPPED_EXPIRY_MS && self.payload == Payload::Value(Bytes::new());
        self.metadata.as_deref().filter(|_| is_stripped)?.try_into().ok().map(u64::from_be_bytes)
    }

    fn has_value(&self) -> bool {
        self.payload != Payload::Tombstone && !self.is_stripped()
    }

    fn is_strippable(&self, until_ms: u64) -> bool {
        self.has_value() && self.is_deleted(until_ms)
    }
}

impl Object {
    /// Whether any sibling still stores a value, expired or not.
    pub fn has_value(&self) -> bool {
        self.siblings.iter().any(Sibling::has_value)
    }

    /// Whether a value has a TTL and siblings, and so may expire before its key does.
    #[inline]
    pub fn has_expiring_sibling(&self) -> bool {
        self.siblings.len() > 1 && self.is_strippable(u64::MAX)
    }

    /// Whether [`Object::strip`] would change anything.
    pub fn is_strippable(&self, until_ms: u64) -> bool {
        self.siblings.iter().any(|sibling| sibling.is_strippable(until_ms))
    }

    /// Strips the values that expired at or before `until_ms`. Returns the latest of their expiry times, if any.
    pub fn strip(&mut self, until_ms: u64) -> Option<u64> {
        let mut latest = None;
        for sibling in self.siblings.iter_mut().filter(|sibling| sibling.is_strippable(until_ms)) {
            let deadline = std::mem::replace(&mut sibling.expires_ms, STRIPPED_EXPIRY_MS);
            latest = latest.max(deadline);
            if merge::value_of(sibling).is_none() {
                let kept = deadline.filter(|_| sibling.is_command() && collection::value_of(sibling).is_none());
                sibling.metadata = kept.map(|at| Bytes::copy_from_slice(&at.to_be_bytes()));
                sibling.payload = Payload::Value(Bytes::new());
            }
        }
        latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::Conflict;
    use crate::version::{Actor, Dot};

    /// Concurrent writes, each with its actor's number and its expiry.
    fn object(writes: &[(u64, Option<u64>)]) -> Object {
        let mut object = Object::default();
        for &(birth, expires_ms) in writes {
            let dot = Dot { actor: Actor { incarnation: 1, birth }, counter: 1 };
            let (payload, metadata) = (Payload::Value("value".into()), Some("metadata".into()));
            object.context.add(dot, birth);
            object.insert(Sibling { dot, time: birth, payload, metadata, expires_ms });
        }
        object
    }

    #[test]
    fn only_expired_siblings_are_stripped_and_the_version_stays() {
        let whole = object(&[(1, Some(100)), (2, Some(200)), (3, None)]);
        let mut stripped = whole.clone();
        assert_eq!((stripped.strip(99), stripped.strip(199), stripped.strip(199)), (None, Some(100), None));
        assert_eq!((stripped.siblings[0].value_bytes(), &stripped.siblings[1..]), (0, &whole.siblings[1..]));
        assert_eq!(stripped.clock(), whole.clock());
        assert_eq!(Object::decode(&stripped.encode()).as_ref(), Ok(&stripped));
    }

    #[test]
    fn the_slowest_clock_reads_no_stripped_value() {
        let mut stripped = object(&[(1, Some(100))]);
        stripped.strip(100);
        assert!(stripped.is_deleted(0) && stripped.fades() && !stripped.has_value());
    }

    #[test]
    fn stripping_commutes_with_merging() {
        let writes = [(1, Some(100)), (2, Some(100)), (3, Some(200)), (4, None)];
        let subset =
            |bits: u64| object(&Vec::from_iter(writes.into_iter().filter(|(n, _)| (bits >> (n - 1)) & 1 == 1)));
        let strip = |mut object: Object| {
            object.strip(100);
            object
        };
        for (ours, theirs) in (1..16).flat_map(|a| (1..16).map(move |b| (subset(a), subset(b)))) {
            for conflict in [Conflict::Siblings, Conflict::Lww] {
                let merge = |mut ours: Object, theirs: &Object| {
                    ours.merge(theirs, conflict);
                    ours
                };
                let expected = strip(merge(ours.clone(), &theirs));
                for merged in [merge(strip(ours.clone()), &theirs), merge(ours.clone(), &strip(theirs.clone()))] {
                    assert!(merged.values(0).iter().all(|value| value.payload == Payload::Value("value".into())));
                    assert_eq!(strip(merged), expected);
                }
            }
        }
    }
}
