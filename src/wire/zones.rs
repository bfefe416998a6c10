//! What a node reports about the other zones.

/// One node's view of another zone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ZoneLink {
    pub zone: String,
    /// `None` while no node of the zone is reachable.
    pub round_trip_us: Option<u64>,
    /// The age of the node's oldest write that the zone has not acknowledged.
    pub lag_ms: u64,
}
