//! Transactional buckets.

pub mod state;
