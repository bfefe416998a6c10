//! The `[limits]` section.

use kv_core::limits::Limits;
use kv_wire::frame::FrameLimits;
use serde::Deserialize;

use super::complaint::Complaint;
use super::problem::Problems;
use super::source::Source;
use super::values::{DAY_MS, TIB, auto_or_within, some_within};

/// Lengths are encoded in 31 bits.
const BYTES_MAX: u64 = i32::MAX as u64;

/// A node's resource limits. Each field says what happens when its limit is reached.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(from = "LimitsTable")]
pub struct NodeLimits {
    /// Limits on keys and values, written directly in `[limits]`. Requests over them fail.
    pub object: Limits,
    /// Whether a value may fill a whole object in a transactional bucket, because `value_bytes_max` is `"auto"`.
    pub is_value_limit_auto: bool,
    /// Open client connections; peers do not count. Further clients get an error and are disconnected.
    pub connections_max: u32,
    /// Requests in flight on the node. Further requests fail as overloaded, with a retry delay.
    pub calls_in_flight_max: u32,
    /// Bytes of requests and responses in flight on the node; handled like `calls_in_flight_max`.
    pub calls_bytes_max: u64,
    /// Queueing delay of an event loop. The node sheds enough requests, as overloaded, to hold the delay at this value.
    pub turn_delay_ms_max: u64,
    /// Requests in flight on one connection. The node stops reading from it until some complete.
    pub connection_calls_max: u32,
    /// Concurrent listing pages, each up to 1 MiB per replica. Further listings fail as overloaded.
    pub listings_max: u32,
    /// Messages queued for one peer, in each of three size classes. Further messages fail as if the peer had not
    /// answered.
    pub link_queue_max: u32,
    /// Bytes queued on one connection. Peers: like `link_queue_max`. Clients: the node stops reading requests.
    pub link_queue_bytes_max: u64,
    /// Bytes queued for the disk. The replica refuses further writes, which go to fallbacks if allowed.
    pub disk_queue_bytes_max: u64,
    /// Longer messages are split into frames. Receiving a larger frame closes the connection.
    pub frame_bytes_max: u32,
    /// Bounds the memory that one connection can use. Receiving a larger message closes the connection.
    pub message_bytes_max: u32,
    /// Idle client connections are closed after this time.
    pub idle_timeout_ms: u64,
    /// New connections are closed if their handshake takes longer.
    pub handshake_timeout_ms: u64,
}

impl Default for NodeLimits {
    fn default() -> Self {
        LimitsTable::default().into()
    }
}

/// The keys of [`NodeLimits`] in one table. `#[serde(flatten)]` would lose the lines of their errors.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
struct LimitsTable {
    #[serde(deserialize_with = "some_within::<_, _, 1, 1024>")]
    bucket_bytes_max: Option<u32>,
    /// A stored key includes its bucket and must fit the engine's limit of 65,535 bytes.
    #[serde(deserialize_with = "some_within::<_, _, 1, 32_768>")]
    key_bytes_max: Option<u32>,
    #[serde(deserialize_with = "auto_or_within::<_, _, 1, BYTES_MAX>")]
    value_bytes_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 0, BYTES_MAX>")]
    metadata_bytes_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1, 1_000_000>")]
    siblings_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1, BYTES_MAX>")]
    object_bytes_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1, 1_000_000>")]
    context_entries_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1, 1_000_000>")]
    connections_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1, 10_000_000>")]
    calls_in_flight_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1024, TIB>")]
    calls_bytes_max: Option<u64>,
    #[serde(deserialize_with = "some_within::<_, _, 1, DAY_MS>")]
    turn_delay_ms_max: Option<u64>,
    #[serde(deserialize_with = "some_within::<_, _, 1, 10_000_000>")]
    connection_calls_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1, 10_000>")]
    listings_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1, 10_000_000>")]
    link_queue_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1024, TIB>")]
    link_queue_bytes_max: Option<u64>,
    #[serde(deserialize_with = "some_within::<_, _, 1024, TIB>")]
    disk_queue_bytes_max: Option<u64>,
    #[serde(deserialize_with = "some_within::<_, _, 1024, BYTES_MAX>")]
    frame_bytes_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1024, BYTES_MAX>")]
    message_bytes_max: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1, DAY_MS>")]
    idle_timeout_ms: Option<u64>,
    #[serde(deserialize_with = "some_within::<_, _, 1, DAY_MS>")]
    handshake_timeout_ms: Option<u64>,
}

impl From<LimitsTable> for NodeLimits {
    fn from(table: LimitsTable) -> NodeLimits {
        let object = Limits::default();
        let frames = FrameLimits::default();
        NodeLimits {
            object: Limits {
                bucket_bytes_max: table.bucket_bytes_max.unwrap_or(object.bucket_bytes_max),
                key_bytes_max: table.key_bytes_max.unwrap_or(object.key_bytes_max),
                value_bytes_max: table.value_bytes_max.unwrap_or(object.value_bytes_max),
                metadata_bytes_max: table.metadata_bytes_max.unwrap_or(object.metadata_bytes_max),
                siblings_max: table.siblings_max.unwrap_or(object.siblings_max),
                object_bytes_max: table.object_bytes_max.unwrap_or(object.object_bytes_max),
                context_entries_max: table.context_entries_max.unwrap_or(object.context_entries_max),
            },
            is_value_limit_auto: table.value_bytes_max.is_none(),
            connections_max: table.connections_max.unwrap_or(10_000),
            calls_in_flight_max: table.calls_in_flight_max.unwrap_or(10_000),
            calls_bytes_max: table.calls_bytes_max.unwrap_or(256 << 20),
            turn_delay_ms_max: table.turn_delay_ms_max.unwrap_or(20),
            connection_calls_max: table.connection_calls_max.unwrap_or(1000),
            listings_max: table.listings_max.unwrap_or(32),
            link_queue_max: table.link_queue_max.unwrap_or(10_000),
            link_queue_bytes_max: table.link_queue_bytes_max.unwrap_or(64 << 20),
            disk_queue_bytes_max: table.disk_queue_bytes_max.unwrap_or(256 << 20),
            frame_bytes_max: table.frame_bytes_max.unwrap_or(frames.frame_bytes_max),
            message_bytes_max: table.message_bytes_max.unwrap_or(frames.message_bytes_max),
            idle_timeout_ms: table.idle_timeout_ms.unwrap_or(300_000),
            handshake_timeout_ms: table.handshake_timeout_ms.unwrap_or(5000),
        }
    }
}

impl NodeLimits {
    pub fn frames(&self) -> FrameLimits {
        FrameLimits { frame_bytes_max: self.frame_bytes_max, message_bytes_max: self.message_bytes_max }
    }

    pub(super) fn check(&self, source: &Source, problems: &mut Problems) {
        let (value, object) = (u64::from(self.object.value_bytes_max), u64::from(self.object.object_bytes_max));
        let (frame, message) = (u64::from(self.frame_bytes_max), u64::from(self.message_bytes_max));
        let (one, all) = (u64::from(self.connection_calls_max), u64::from(self.calls_in_flight_max));
        for (key, value, bound, limit) in [
            ("limits.value_bytes_max", value, "limits.object_bytes_max", object),
            ("limits.object_bytes_max", object, "limits.message_bytes_max", message),
            ("limits.object_bytes_max", object, "limits.link_queue_bytes_max", self.link_queue_bytes_max),
            ("limits.object_bytes_max", object, "limits.disk_queue_bytes_max", self.disk_queue_bytes_max),
            ("limits.frame_bytes_max", frame, "limits.message_bytes_max", message),
            ("limits.connection_calls_max", one, "limits.calls_in_flight_max", all),
        ] {
            if value > limit {
                problems.push(source.problem(key, Complaint::Above { value, bound, limit }));
            }
        }
    }
}
