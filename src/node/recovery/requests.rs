//! The operator's requests: the problems for status, and the acceptance of losses.

use std::time::Duration;

use futures_util::future::join;
use kv_coordination::api::Session;
use kv_coordination::registry::losses::LossRecord;
use kv_coordination::registry::{self, View, change, rebuild};
use kv_core::recovery::{Circumstances, Losses, PendingStep, problems};
use kv_core::request::Failure;
use kv_core::ring::change::Standing;
use kv_wire::boxed;
use kv_wire::report::ServiceReport;
use tokio::time::timeout;

use crate::NodeHandle;

/// Status matters most while the coordination service does not respond.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1500);

impl NodeHandle {
    /// The most urgent problem comes first.
    #[boxed]
    pub async fn pending_steps(&self) -> Vec<PendingStep> {
        let read = async { read_circumstances(&**self.gateway.shared_session().load_full()?).await.ok() };
        let mut problems = match timeout(STATUS_TIMEOUT.min(self.config.node.timing.request_timeout() / 2), read).await
        {
            Ok(Some((view, circumstances))) => {
                problems(&self.survey_copies(view.inventory(), None).await, &circumstances)
            }
            _ => {
                let are_voters_changing =
                    matches!(self.gateway.service(), Some(ServiceReport::Nookeeper(service)) if service.changing);
                let (copies, elections) = join(self.copies(), self.election_reports()).await;
                problems(&copies, &Circumstances { are_voters_changing, elections, ..Circumstances::default() })
            }
        };
        self.broken_links().correct(&mut problems);
        problems
    }

    /// Includes what the staged actions would leave without a copy.
    pub(crate) async fn losses(&self) -> Result<Losses, Failure> {
        let view = self.current_registry().await?;
        Ok(self.survey_copies(view.inventory_after(&change::plan(&view).parties), None).await.losses())
    }

    /// Fails unless `reviewed` are still exactly the losses.
    pub(crate) async fn accept_losses(&self, reviewed: Losses) -> Result<Losses, Failure> {
        if self.losses().await? != reviewed {
            let reason = "nothing was accepted, because the cluster has changed meanwhile; run the command again";
            return Err(Failure::Invalid(reason.into()));
        }
        if reviewed.is_empty() {
            return Ok(reviewed);
        }
        let accept = async {
            let session = self.gateway.shared_session().load_full()?;
            registry::accept_losses(&**session, &reviewed, self.env.wall_ms()).await.ok()
        };
        match timeout(self.config.node.timing.request_timeout(), accept).await {
            Ok(Some(())) => Ok(reviewed),
            _ => Err(self.unavailable("the acceptance may or may not be recorded; run the command again")),
        }
    }

    /// Includes changes that were just made through other nodes.
    pub(crate) async fn current_registry(&self) -> Result<View, Failure> {
        let read = async {
            let session = self.gateway.shared_session().load_full()?;
            session.sync().await.ok()?;
            registry::read(&**session).await.ok()
        };
        match timeout(self.config.node.timing.request_timeout(), read).await {
            Ok(Some(view)) => Ok(view),
            _ => Err(self.unavailable("it cannot read the plan from the coordination service; try again")),
        }
    }

    pub(super) fn unavailable(&self, reason: &str) -> Failure {
        Failure::Unavailable { node: self.config.node.id, reason: reason.into() }
    }
}

async fn read_circumstances(session: &dyn Session) -> Result<(View, Circumstances), registry::Error> {
    session.sync().await?;
    let view = registry::read(session).await?;
    let fallbacks =
        view.ring.members.iter().filter(|member| member.standing == Standing::Guest && view.is_live(member));
    let circumstances = Circumstances {
        is_connected: true,
        are_voters_changing: false,
        elections: vec![],
        is_rebalancing: view.running().is_some(),
        replication: view.cluster.replication,
        fallbacks: fallbacks.map(|member| member.node).collect(),
        rolled_back: view.rolled_back_stores(),
        damage: rebuild::damage_reports(session).await?,
        past_losses: LossRecord::descriptions(session).await?,
    };
    Ok((view, circumstances))
}
