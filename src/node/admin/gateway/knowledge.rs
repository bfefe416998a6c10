//! Collects the coordination service's view of the cluster for status reports.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_coordination::api::{self, Session};
use kv_coordination::registry::{self, View};
use kv_coordination::tree::Path;
use kv_core::id::NodeId;
use kv_wire::boxed;
use kv_wire::report::{ServiceReport, SessionState};
use tokio::time::timeout;

use super::Gateway;

/// The timeout for reading the registry. A status report matters most when something is unresponsive.
const WITHIN: Duration = Duration::from_secs(2);

/// The state of the coordination service as this node sees it.
#[derive(Debug, Default)]
pub struct Knowledge {
    /// `None` if no service status is available.
    pub service: Option<ServiceReport>,
    pub session: Option<SessionState>,
    /// `None` without a session; an error message if the registry cannot be read.
    pub registry: Option<Result<Registry, String>>,
}

/// The cluster metadata.
#[derive(Debug)]
pub struct Registry {
    pub view: View,
    /// The session ID of each live node.
    pub sessions: BTreeMap<NodeId, u64>,
}

impl Gateway {
    /// Collects the state without syncing first, so it may be stale.
    #[boxed]
    pub async fn knowledge(&self) -> Knowledge {
        let service = self.service();
        let Some(session) = self.shared_session().load_full() else {
            return Knowledge { service, ..Knowledge::default() };
        };
        let session = &**session;
        let state = SessionState {
            session: session.id().0,
            timeout_ms: u64::try_from(session.timeout().as_millis()).unwrap_or(u64::MAX),
            connected: *session.state().borrow() == api::SessionState::Connected,
        };
        let registry = match timeout(WITHIN, read(session)).await {
            Ok(read) => read.map_err(|error| error.to_string()),
            Err(_) => Err(format!("reading the cluster metadata timed out after {} ms", WITHIN.as_millis())),
        };
        Knowledge { service, session: Some(state), registry: Some(registry) }
    }
}

async fn read(session: &dyn Session) -> Result<Registry, registry::Error> {
    let view = registry::read(session).await?;
    let mut sessions = BTreeMap::new();
    for node in view.live.keys() {
        let Ok(path) = format!("{}/{node}", registry::LIVE).parse::<Path>() else { continue };
        // The entry may have been deleted since the registry was read.
        let owner = session.exists(&path).await?.value.and_then(|stat| stat.owner);
        sessions.extend(owner.map(|owner| (*node, owner.0)));
    }
    Ok(Registry { view, sessions })
}
