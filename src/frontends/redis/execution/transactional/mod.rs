//! Runs commands in a transactional bucket.

pub mod blocking;
pub mod exec;
pub mod forward;
pub mod forwarded;
pub mod leader;
pub mod planner;
pub mod replay;
pub mod scatter;
pub mod sharding;
pub mod watch;
