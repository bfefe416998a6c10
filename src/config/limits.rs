//! The `[limits]` section.

use kv_core::limits::Limits;
use kv_wire::frame::FrameLimits;

use super::complaint::Complaint;
use super::problem::Problems;
use super::source::Source;
use super::table::{Table, integer};

/// Lengths are encoded in 31 bits.
const BYTES_MAX: i64 = i32::MAX as i64;

/// A node's resource limits. Each field says what happens when its limit is reached.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeLimits {
    /// Limits on keys and values, written directly in `[limits]`. Requests over them fail.
    pub object: Limits,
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
        let FrameLimits { frame_bytes_max, message_bytes_max } = FrameLimits::default();
        NodeLimits {
            object: Limits::default(),
            connections_max: 10_000,
            calls_in_flight_max: 10_000,
            calls_bytes_max: 256 << 20,
            turn_delay_ms_max: 20,
            connection_calls_max: 1000,
            listings_max: 32,
            link_queue_max: 10_000,
            link_queue_bytes_max: 64 << 20,
            disk_queue_bytes_max: 256 << 20,
            frame_bytes_max,
            message_bytes_max,
            idle_timeout_ms: 300_000,
            handshake_timeout_ms: 5000,
        }
    }
}

impl NodeLimits {
    pub fn frames(&self) -> FrameLimits {
        FrameLimits { frame_bytes_max: self.frame_bytes_max, message_bytes_max: self.message_bytes_max }
    }

    pub(super) fn read(&mut self, is_value_limit_auto: &mut bool, table: &mut Table) {
        let object = &mut self.object;
        let bytes = "a number of bytes";
        // A stored key includes its bucket and must fit the engine's limit of 65,535 bytes.
        table.number("bucket_bytes_max", &mut object.bucket_bytes_max, 1..=1024, bytes);
        table.number("key_bytes_max", &mut object.key_bytes_max, 1..=32_768, bytes);
        let mut value_limit = (object.value_bytes_max, *is_value_limit_auto);
        let expected = format!("{bytes} from 1 to {BYTES_MAX}, or \"auto\"");
        table.value("value_bytes_max", &mut value_limit, &expected, |value| match value.as_str() {
            Some("auto") => Some((Limits::default().value_bytes_max, true)),
            _ => integer(value).filter(|bytes| (1..=BYTES_MAX).contains(bytes)).map(|bytes| (bytes as u32, false)),
        });
        (object.value_bytes_max, *is_value_limit_auto) = value_limit;
        table.number("metadata_bytes_max", &mut object.metadata_bytes_max, 0..=BYTES_MAX, bytes);
        table.number("object_bytes_max", &mut object.object_bytes_max, 1..=BYTES_MAX, bytes);
        table.number("frame_bytes_max", &mut self.frame_bytes_max, 1024..=BYTES_MAX, bytes);
        table.number("message_bytes_max", &mut self.message_bytes_max, 1024..=BYTES_MAX, bytes);
        table.number("calls_bytes_max", &mut self.calls_bytes_max, 1024..=1 << 40, bytes);
        table.number("link_queue_bytes_max", &mut self.link_queue_bytes_max, 1024..=1 << 40, bytes);
        table.number("disk_queue_bytes_max", &mut self.disk_queue_bytes_max, 1024..=1 << 40, bytes);

        table.number("siblings_max", &mut object.siblings_max, 1..=1_000_000, "a number of siblings");
        table.number("context_entries_max", &mut object.context_entries_max, 1..=1_000_000, "a number of entries");
        table.number("connections_max", &mut self.connections_max, 1..=1_000_000, "a number of connections");
        table.number("calls_in_flight_max", &mut self.calls_in_flight_max, 1..=10_000_000, "a number of operations");
        table.number("connection_calls_max", &mut self.connection_calls_max, 1..=10_000_000, "a number of operations");
        table.number("listings_max", &mut self.listings_max, 1..=10_000, "a number of listings");
        table.number("link_queue_max", &mut self.link_queue_max, 1..=10_000_000, "a number of messages");

        let ms = "a number of milliseconds";
        table.number("turn_delay_ms_max", &mut self.turn_delay_ms_max, 1..=86_400_000, ms);
        table.number("idle_timeout_ms", &mut self.idle_timeout_ms, 1..=86_400_000, ms);
        table.number("handshake_timeout_ms", &mut self.handshake_timeout_ms, 1..=86_400_000, ms);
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
