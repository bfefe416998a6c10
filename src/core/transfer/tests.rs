//! Tests of transfers and drains between simulated stores, with concurrent writes and failures.

mod copying;
mod draining;
pub(crate) mod world;
