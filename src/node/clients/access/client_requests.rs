//! Checks and serves each [`ClientRequest`], in whichever encoding it has arrived.

use futures_util::future::LocalBoxFuture;
use kv_coordination::registry::change::planned_shard_moves;
use kv_core::access::Need;
use kv_core::request::Failure;
use kv_wire::capabilities::Capabilities;
use kv_wire::client::{BackupCommand, ClientRequest, ClientResponse};
use kv_wire::resharding::{ReshardCommand, ReshardReport};
use kv_wire::restore::check_page_size;

use super::Caller;
use super::requests::{ADMIN, WATCH};
use crate::NodeHandle;
use crate::backup::archivist::{ReadHistory, RunCommand};

/// The checks that precede a request.
struct Policy {
    need: Need<'static>,
    /// Whether the request counts against `limits.calls_in_flight_max`.
    needs_permit: bool,
    /// The result of any size limit below `limits.message_bytes_max`.
    size: Result<(), Failure>,
}

impl Policy {
    fn of(request: &ClientRequest) -> Policy {
        match request {
            ClientRequest::Capabilities
            | ClientRequest::Clock
            | ClientRequest::Impaired
            | ClientRequest::AvoidedNodes
            | ClientRequest::ShardRoutes => Policy { need: Need::Login, needs_permit: false, size: Ok(()) },
            // An operator needs these reports most when the node is overloaded.
            ClientRequest::Workload
            | ClientRequest::Shards
            | ClientRequest::Reshardings
            | ClientRequest::Problems
            | ClientRequest::BrokenLinks
            | ClientRequest::IndexReports => Policy { need: WATCH, needs_permit: false, size: Ok(()) },
            ClientRequest::AcceptLoss(_)
            | ClientRequest::DropBucket { .. }
            | ClientRequest::ChangeIndex(..)
            | ClientRequest::Reshard(_) => Policy { need: ADMIN, needs_permit: true, size: Ok(()) },
            ClientRequest::ShardPlan | ClientRequest::Losses => {
                Policy { need: Need::Progress, needs_permit: true, size: Ok(()) }
            }
            // The Archivist limits its snapshots, and reads one page of each at a time.
            ClientRequest::Backup(_) | ClientRequest::History(_) => {
                Policy { need: ADMIN, needs_permit: false, size: Ok(()) }
            }
            ClientRequest::Indexes(_) => Policy { need: Need::Progress, needs_permit: false, size: Ok(()) },
            ClientRequest::Restore(page) => {
                Policy { need: ADMIN, needs_permit: true, size: check_page_size(page.objects.len()) }
            }
            ClientRequest::Import(page) => {
                Policy { need: ADMIN, needs_permit: true, size: check_page_size(page.keys.len()) }
            }
        }
    }
}

impl NodeHandle {
    pub async fn reshard_reports(&self) -> Vec<ReshardReport> {
        match self.redis.groups.get() {
            Ok(groups) => groups.reshard_reports().await,
            Err(_) => vec![],
        }
    }

    /// The listener supplies `capabilities`, because the node does not know the Redis commands.
    pub fn serve_request<'a>(
        &'a self,
        caller: &'a Caller,
        request: ClientRequest,
        capabilities: fn(&NodeHandle) -> Capabilities,
    ) -> LocalBoxFuture<'a, Result<ClientResponse, Failure>> {
        Box::pin(async move {
            let Policy { need, needs_permit, size } = Policy::of(&request);
            caller.may(need)?;
            size?;
            let _permit = needs_permit.then(|| self.permit()).transpose()?;
            match request {
                ClientRequest::Capabilities => Ok(ClientResponse::Capabilities(capabilities(self))),
                ClientRequest::Clock => Ok(ClientResponse::Clock(self.env.wall_ms())),
                ClientRequest::Impaired => Ok(ClientResponse::Impaired(self.impaired_nodes())),
                ClientRequest::ShardRoutes => {
                    let view = self.ring.load();
                    let names =
                        view.buckets.groups().keys().filter(|name| caller.could(Need::Properties(name.as_bytes())));
                    let routes = names.map(|name| (name.clone(), self.shard_routes(name.as_bytes())));
                    Ok(ClientResponse::ShardRoutes(routes.collect()))
                }
                ClientRequest::AvoidedNodes => Ok(ClientResponse::AvoidedNodes(self.avoided_nodes())),
                ClientRequest::BrokenLinks => Ok(ClientResponse::BrokenLinks(self.broken_links())),
                ClientRequest::Shards => Ok(ClientResponse::Shards(self.shard_reports().await)),
                ClientRequest::ShardPlan => {
                    Ok(ClientResponse::ShardMoves(planned_shard_moves(&self.current_registry().await?)))
                }
                ClientRequest::IndexReports => {
                    Ok(ClientResponse::IndexReports(self.redis.groups.get()?.index_reports().await))
                }
                ClientRequest::Indexes(bucket) => {
                    self.redis.groups.get()?.indexes(&bucket).await.map(ClientResponse::Indexes)
                }
                ClientRequest::ChangeIndex(bucket, change) => {
                    self.redis.groups.get()?.change_index(&bucket, *change).await?;
                    Ok(ClientResponse::IndexChanged)
                }
                ClientRequest::Reshard(request) => {
                    let action = match request.command {
                        ReshardCommand::Plan { .. } => None,
                        ReshardCommand::Start { shards, .. } => {
                            Some(format!("reshard {:?} to {shards}", request.bucket))
                        }
                        ReshardCommand::Cancel => Some(format!("cancel the resharding of {:?}", request.bucket)),
                        ReshardCommand::Adopt => Some(format!("adopt the held shards of {:?}", request.bucket)),
                        ReshardCommand::Discard => Some(format!("discard the held shards of {:?}", request.bucket)),
                    };
                    let plan = self.redis.groups.get()?.reshard(request).await?;
                    action.inspect(|action| caller.began(action));
                    Ok(ClientResponse::ReshardPlan(plan.into()))
                }
                ClientRequest::DropBucket { bucket, only_checks } => {
                    let action = format!("bucket drop {bucket:?}");
                    let result = self.redis.groups.get()?.drop_bucket(bucket, only_checks).await;
                    if !only_checks {
                        caller.changed(&action, &result);
                    }
                    result.map(|()| ClientResponse::BucketDropped)
                }
                ClientRequest::Reshardings => Ok(ClientResponse::Reshardings(self.reshard_reports().await)),
                ClientRequest::Problems => Ok(ClientResponse::Problems(self.pending_steps().await)),
                ClientRequest::Losses => self.losses().await.map(ClientResponse::Losses),
                ClientRequest::AcceptLoss(losses) => {
                    let losses = self.accept_losses(losses).await?;
                    caller.began(&format!("accept the loss of {losses}"));
                    Ok(ClientResponse::Losses(losses))
                }
                ClientRequest::Workload => Ok(ClientResponse::Workload(self.workload(caller).await?)),
                ClientRequest::Backup(command) => {
                    if command == BackupCommand::Take {
                        self.await_cut_report().await?;
                        caller.began("backup");
                    }
                    self.inner.archivist.send(RunCommand(command)).await.map_err(|_| Failure::ShuttingDown)
                }
                ClientRequest::History(request) => {
                    let response = self.inner.archivist.send(ReadHistory(*request)).await;
                    Ok(ClientResponse::History(response.map_err(|_| Failure::ShuttingDown)?.into()))
                }
                ClientRequest::Restore(page) => {
                    caller.restores();
                    Ok(ClientResponse::Restored(self.restore_page(page).await))
                }
                ClientRequest::Import(page) => self.import_page(page).await.map(ClientResponse::Restored),
            }
        })
    }
}
