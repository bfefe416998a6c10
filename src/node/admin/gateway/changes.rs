//! Operator requests to stage, commit and inspect rebalances. The registry validates them.

use kv_coordination::api::Session;
use kv_coordination::registry::{self, change};
use kv_core::recovery::StoreReport;
use kv_wire::change::{ChangeAnswer, ChangeRequest};
use kv_wire::tree::{TreeAnswer, TreeFailure};

use super::Gateway;

impl Gateway {
    pub(super) async fn change(
        &self,
        session: &dyn Session,
        request: ChangeRequest,
    ) -> Result<TreeAnswer, TreeFailure> {
        let answer = self.changed(session, request).await.map_err(|error| self.registry_failure(error))?;
        Ok(TreeAnswer::Change(Box::new(answer)))
    }

    async fn survey_moving_shards(&self) -> Vec<StoreReport> {
        let groups = self.groups.get().and_then(|groups| groups.get().ok());
        let Some(survey) = groups.map(|groups| groups.survey_moving_shards()) else { return vec![] };
        survey.await
    }

    async fn changed(&self, session: &dyn Session, request: ChangeRequest) -> Result<ChangeAnswer, registry::Error> {
        Ok(match request {
            ChangeRequest::Stage(action) => ChangeAnswer::Staged(change::stage(session, action).await?),
            ChangeRequest::Clear => ChangeAnswer::Staged(change::clear(session).await?),
            ChangeRequest::Plan => ChangeAnswer::Plan(change::plan_report(&current(session).await?)),
            ChangeRequest::Commit { version, force } => {
                let reports = self.survey_moving_shards().await;
                let record = change::commit(session, version, force, self.node, &reports, self.wall_ms()).await?;
                let replicas = record
                    .moves()
                    .into_values()
                    .map(|(before, after)| after.iter().filter(|store| !before.contains(store)).count() as u32);
                ChangeAnswer::Committed { number: record.number, replicas: replicas.sum() }
            }
            ChangeRequest::TurnBack { number } => {
                change::turn_back(session, number).await?;
                progress(session).await?
            }
            ChangeRequest::Progress => progress(session).await?,
            ChangeRequest::Forget { store } => {
                let reports = self.survey_moving_shards().await;
                let node = change::forget(session, store, &reports, self.wall_ms()).await?;
                ChangeAnswer::Forgotten { store, node }
            }
            ChangeRequest::AutoRemove { after_ms } => {
                change::set_auto_remove_after(session, after_ms).await?;
                ChangeAnswer::AutoRemove { after_ms }
            }
        })
    }
}

async fn progress(session: &dyn Session) -> Result<ChangeAnswer, registry::Error> {
    Ok(ChangeAnswer::Change(change::progress(&current(session).await?).map(Box::new)))
}

/// Reads the registry, including changes just made through other nodes.
async fn current(session: &dyn Session) -> Result<registry::View, registry::Error> {
    session.sync().await?;
    registry::read(session).await
}
