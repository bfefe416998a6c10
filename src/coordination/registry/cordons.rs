//! The nodes that an operator has cordoned.

use std::collections::BTreeSet;

use kv_core::id::NodeId;
use kv_wire::boxed;
use serde::{Deserialize, Serialize};

use super::{Error, access, paths};
use crate::api::Session;

/// `/kv/cordons`. It names nodes and not stores, so a cordon outlasts the replacement of a disk.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Cordons {
    pub nodes: BTreeSet<NodeId>,
}

impl Cordons {
    pub const PATH: &str = "/kv/cordons";

    /// A malformed record cordons no node.
    #[boxed]
    pub async fn read(session: &dyn Session) -> Result<Cordons, Error> {
        match access::read(session, &paths::path(Cordons::PATH)?).await {
            Err(error @ Error::Malformed { .. }) => {
                log::warn!("ignoring the cordons: {error}");
                Ok(Cordons::default())
            }
            record => Ok(record?.map(|record| record.value).unwrap_or_default()),
        }
    }
}
