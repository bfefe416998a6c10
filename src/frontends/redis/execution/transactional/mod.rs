//! Runs commands in a transactional bucket.

pub mod forward;
pub mod forwarded;
pub mod leader;
pub mod replay;
pub mod scatter;
pub mod sharding;
