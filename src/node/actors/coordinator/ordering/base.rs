//! The version that a round starts from.

use bytes::Bytes;
use kv_core::collection;
use kv_core::collection::merge::{self, Counter};
use kv_core::key::Key;
use kv_core::quorum::write_back::WriteBack;
use kv_core::request::Value;
use kv_core::version::{Dot, Object, Payload, Sibling, Timestamp};

pub(super) struct Base {
    pub values: Vec<Value>,
    pub context: Option<Bytes>,
    pub confirmation: Confirmation,
    /// Whether a client that uses causal contexts wrote it. Such writes do not queue, so no claim is retained.
    pub is_causal: bool,
    pub local: Option<LocalVersion>,
}

/// What a round needs in order to write a mergeable value on top of the local replica's version.
#[derive(Clone)]
pub(super) struct LocalVersion {
    /// The dot of the replica's next write.
    pub dot: Dot,
    /// The highest timestamp that the version covers.
    pub time: Timestamp,
    /// Whether it has a mergeable value, even a hidden or expired one.
    pub is_mergeable: bool,
    pub counter: Option<Counter>,
}

/// What a round that changes nothing must do before it answers.
pub(super) enum Confirmation {
    None,
    /// The base came from the cache and may be stale.
    Claim,
    WriteBack(WriteBack),
    /// An unreachable primary may hold a failed write that outranks the base. A proposal of the base under this round's
    /// ballot outranks both.
    Rewrite,
}

impl Base {
    /// A base that needs no confirmation.
    pub fn of(key: &Key, object: Option<&Object>, now_ms: u64) -> Base {
        Base {
            values: object.map(|object| Value::all(object, now_ms)).unwrap_or_default(),
            context: object.map(|object| object.context.encode(key)),
            confirmation: Confirmation::None,
            is_causal: object.is_some_and(|object| object.siblings.iter().any(|sibling| !sibling.is_command())),
            local: None,
        }
    }

    /// From the local replica's version. The writes of mergeable rounds are not commands, but they do queue.
    pub fn local(key: &Key, object: Option<&Object>, dot: Dot, now_ms: u64) -> Base {
        let is_causal =
            |s: &Sibling| !s.is_command() && s.payload != Payload::Tombstone && merge::value_of(s).is_none();
        let local = LocalVersion {
            dot,
            time: object.map_or(0, |object| object.context.time),
            is_mergeable: object.and_then(merge::find).is_some(),
            counter: object.and_then(|object| Counter::of(object, now_ms)),
        };
        let is_causal = object.is_some_and(|object| object.siblings.iter().any(is_causal));
        Base { is_causal, local: Some(local), ..Base::of(key, object, now_ms) }
    }

    pub fn drop_expired(&mut self, now_ms: u64) {
        self.values.retain(|value| value.expires_ms.is_none_or(|at| at > now_ms));
    }

    /// The counter behind the newest value, if that is a string.
    pub fn counter(&self) -> Option<Counter> {
        let counter = self.local.as_ref()?.counter.as_ref()?;
        let is_its_value = |value: &Value| counter.clone().value() == value.bytes;
        self.values.first().is_some_and(is_its_value).then(|| counter.clone())
    }

    pub fn has_atomic_collection(&self) -> bool {
        let is_atomic = |v: &Value| collection::is_marker(v.metadata.as_ref()) && !merge::is_mergeable(&v.bytes);
        self.values.iter().any(is_atomic)
    }
}
