//! Records of events that may have cost acknowledged writes. Status lists them, and no backup is pruned until an
//! operator has deleted them.

use kv_wire::boxed;
use serde::{Deserialize, Serialize};

use super::access::{self, Attempts};
use super::error::Error;
use super::paths;
use crate::api::Session;
use crate::tree::CreateMode;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LossRecord {
    /// A sentence without its period.
    pub description: String,
    pub since_ms: u64,
}

impl LossRecord {
    /// Followed by a name, such as `node-3`.
    pub const PATH_PREFIX: &str = "/kv/loss-";

    /// Replaces an earlier record of the same name.
    #[boxed]
    pub async fn publish(&self, session: &dyn Session, name: &str) -> Result<(), Error> {
        let path = paths::path(&format!("{}{name}", LossRecord::PATH_PREFIX))?;
        let mut attempts = Attempts::at(LossRecord::PATH_PREFIX);
        loop {
            attempts.another()?;
            let change = match session.exists(&path).await?.value {
                Some(stat) => access::set(path.clone(), self, &stat)?,
                None => access::create(path.clone(), self, CreateMode::Persistent)?,
            };
            if access::write(session, vec![change]).await? == access::WriteOutcome::Applied {
                return Ok(());
            }
        }
    }
}
