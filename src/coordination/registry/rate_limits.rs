//! The rate limits that an operator has set on the running cluster.

use std::num::NonZeroU64;

use kv_wire::boxed;
use serde::{Deserialize, Serialize};

use super::{Error, access, paths};
use crate::api::Session;

/// `/kv/rate-limits`, per node. Each limit that is set replaces `bytes_per_s_max` in the nodes' configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RateLimits {
    pub transfer_bytes_per_s: Option<NonZeroU64>,
    pub anti_entropy_bytes_per_s: Option<NonZeroU64>,
}

impl RateLimits {
    pub const PATH: &str = "/kv/rate-limits";

    /// A malformed record sets no limit.
    #[boxed]
    pub async fn read(session: &dyn Session) -> Result<RateLimits, Error> {
        match access::read(session, &paths::path(RateLimits::PATH)?).await {
            Err(error @ Error::Malformed { .. }) => {
                log::warn!("using the configured rate limits: {error}");
                Ok(RateLimits::default())
            }
            record => Ok(record?.map(|record| record.value).unwrap_or_default()),
        }
    }
}
