//! The meanings that later releases encode in released messages, which cannot gain variants. None of these encodings
//! may change.

mod counters;
mod program;

pub use program::{ReplyError, program_kind};

/// Carries a [`PeerResponse`](crate::peer::PeerResponse). Its name on the wire is `Redis`.
pub use crate::message::ToCoordinator::Redis as PeerReply;
/// Carries a [`PeerRequest`](crate::peer::PeerRequest). Its name on the wire is `Redis`.
pub use crate::message::ToReplica::Redis as PeerMessage;
