//! The operations that listeners request on behalf of a caller, and the permission that each needs.
//!
//! The matches here are exhaustive, so a new kind of request does not compile until it is assigned a permission.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_coordination::registry::Policies;
use kv_coordination::registry::rebuild::DAMAGE_PREFIX;
use kv_coordination::registry::{BackupPlaces, LastBackup};
use kv_core::access::{Denied, Need, Right};
use kv_core::id::{NodeId, Partition};
use kv_core::listing::Cursor;
use kv_core::request::{Failure, Operation, Request};
use kv_wire::access::{AccessAnswer, AccessRequest, Login, UsersReport};
use kv_wire::boxed;
use kv_wire::bucket::{POLICIES_PATH, ReportedBuckets};
use kv_wire::group::{GroupReport, ShardReport, ShardRoute};
use kv_wire::list::{ListPage, ListRequest};
use kv_wire::report::{Inspect, Inspection};
use kv_wire::sample::Sample;
use kv_wire::tree::{TreeAnswer, TreeFailure, TreeRequest};
use kv_wire::workload::WorkloadReports;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Caller;
use super::passwords::Lookup;
use crate::NodeHandle;
use crate::actors::coordinator::messages::{Answers, Call, Reservation};
use crate::admin::gateway::GatewayConnection;
use crate::admin::inspector::Show;
use crate::clients::admission::{Permit, extra_time, overloaded};
use crate::clients::lister::messages::{Count, Counted, List};
use crate::runtime::env::{Moment, now};
use crate::stats::Counter;

pub(super) const ADMIN: Need = Need::All(Right::Admin);
pub(super) const WATCH: Need = Need::All(Right::Watch);

impl NodeHandle {
    /// Authenticates a caller by `login` if given, otherwise by its certificate. `program` is the client's
    /// self-reported name. A password is accepted only after [`NodeHandle::verify_password`].
    ///
    /// # Errors
    /// If the credentials match no user, or there are none and the node requires authentication.
    pub fn log_in(&self, caller: &Caller, program: &str, login: Option<&Login>) -> Result<Caller, Denied> {
        let caller = caller.log_in(&self.config.cluster.name, program, login)?;
        caller.activity().identify(caller.name(), program);
        Ok(caller)
    }

    /// Whether [`NodeHandle::verify_password`] has to wait.
    pub fn needs_verification(&self, caller: &Caller, login: &Login) -> bool {
        let may_log_in = caller.is_encrypted() || !caller.requires_tls();
        may_log_in && matches!(self.guard.passwords.look_up(login), Lookup::Unverified(..))
    }

    /// Computes any slow hash that [`NodeHandle::log_in`] needs to accept or refuse this login.
    ///
    /// # Errors
    /// [`Failure::Overloaded`] if too many other logins are waiting. A wrong password is no error here.
    pub async fn verify_password(&self, caller: &Caller, login: &Login) -> Result<(), Failure> {
        if !self.needs_verification(caller, login) {
            return Ok(());
        }
        // A task cannot hold up the queue when the connection stops polling, and the set ends it with the connection.
        let mut task = JoinSet::new();
        task.spawn(self.guard.passwords.clone().verify(login.clone(), caller.from().ip()));
        // Leave time to send the error before the handshake expires.
        let within = Duration::from_millis(self.config.node.limits.handshake_timeout_ms).mul_f64(0.9);
        timeout(within, task.join_next()).await.map(drop).map_err(|_| {
            self.stats.count(Counter::Overloaded);
            self.stats.traffic.count_error();
            overloaded("password verifications within limits.handshake_timeout_ms")
        })
    }

    /// Authorizes a new request and reserves capacity for it, returning the call to pass to a coordinator.
    ///
    /// # Errors
    /// A denial, or [`Failure::Overloaded`] if too many requests are in flight.
    #[inline(always)]
    pub fn admit(
        &self,
        caller: &Caller,
        id: u64,
        request: Request,
        answers: Arc<dyn Answers>,
    ) -> Result<Call, Failure> {
        Ok(self.reserve(caller, None, &request)?.into_call(id, request, answers))
    }

    /// The checks of [`NodeHandle::admit`]. `only` is for an edit whose program is known to need only that permission.
    #[inline(always)]
    pub fn reserve(&self, caller: &Caller, only: Option<Right>, request: &Request) -> Result<Reservation, Failure> {
        if let Some(right) = only {
            caller.may(Need::key(right, request.operation.key()))?;
        } else {
            Need::of(&request.operation).try_for_each(|need| caller.may(need))?;
            caller.activity().on_request(&request.operation);
            if let Operation::Merge { .. } = request.operation {
                caller.restores();
            }
        }
        let permit = self.admission.admit_call(request).inspect_err(|_| {
            self.stats.count(Counter::Overloaded);
            self.stats.traffic.count_error();
        })?;
        let arrived = now();
        let deadline = match request.options.timeout_ms {
            Some(timeout_ms) => arrived + Duration::from_millis(timeout_ms.into()),
            None => arrived + self.config.node.timing.request_timeout() + extra_time(request),
        };
        Ok(Reservation { permit, arrived, deadline })
    }

    /// Lists one page of the keys that the caller may read, including deleted keys if `deleted` is set.
    ///
    /// Forbidden keys must not be scanned at all, because a cursor reveals the last key scanned. Each partition is
    /// therefore listed once per readable prefix, in prefix order. Only a user with ACL rules, which needs `SCAN` for
    /// this and so may know all names, scans more than it may read.
    ///
    /// # Errors
    /// A denial if the caller may read none of the keys, and the errors of [`List`].
    #[boxed]
    pub async fn list(
        &self,
        caller: &Caller,
        request: ListRequest,
        deleted: bool,
        deadline: Moment,
    ) -> Result<ListPage, Failure> {
        self.config.node.limits.object.check_prefix(&request.bucket, &request.prefix)?;
        let prefixes = caller.listed_prefixes(&request.bucket, &request.prefix)?;
        let bucket = request.bucket.clone();
        let mut page = self.list_prefixes(&prefixes, request, deleted, deadline).await?;
        if !caller.could(Need::Bucket(Right::Read, &bucket)) {
            page.keys.retain(|key| caller.could(Need::Key(Right::Read, &bucket, &key.name)));
        }
        Ok(page)
    }

    async fn list_prefixes(
        &self,
        prefixes: &[Bytes],
        request: ListRequest,
        deleted: bool,
        deadline: Moment,
    ) -> Result<ListPage, Failure> {
        let partitions = self.ring.load().ring.partitions();
        let from = request.cursor.as_ref().map_or(Ok(Cursor::START), |cursor| Cursor::decode(cursor, partitions));
        let from = from.map_err(|bad| Failure::Invalid(bad.to_string()))?;
        let partitions_done = u32::from(from.partition.0);
        for (i, prefix) in prefixes.iter().enumerate() {
            let Some(cursor) = from.within(prefix) else { continue };
            let part = ListRequest { prefix: prefix.clone(), cursor: Some(cursor.encode()), ..request.clone() };
            let page = self.page(part, deleted, deadline).await?;
            if page.partitions_done == partitions_done || i + 1 == prefixes.len() {
                return Ok(page);
            }
            if let Some(last) = page.keys.last() {
                let next = Some(Cursor { after: Some(last.name.clone()), ..from }.encode());
                return Ok(ListPage { next, partitions_done, ..page });
            }
        }
        let next = from.advance(None, partitions).map(|next| next.encode());
        Ok(ListPage { keys: vec![], next, partitions_done: partitions_done + 1, partitions })
    }

    /// Lists one page across all buckets, to discover bucket names. The result is unfiltered: show the caller only the
    /// buckets that [`Caller::could`] allows.
    #[boxed]
    pub async fn survey(&self, caller: &Caller, request: ListRequest, deadline: Moment) -> Result<ListPage, Failure> {
        caller.may(Need::Buckets)?;
        self.page(request, false, deadline).await
    }

    pub(super) fn permit(&self) -> Result<Permit, Failure> {
        self.admission.admit().ok_or_else(|| {
            self.stats.count(Counter::Overloaded);
            overloaded("limits.calls_in_flight_max")
        })
    }

    async fn page(&self, request: ListRequest, deleted: bool, deadline: Moment) -> Result<ListPage, Failure> {
        let permit = self.permit()?;
        if self.ring.load().buckets.is_transactional(&request.bucket) {
            return self.redis.groups.get()?.list(request, deadline).await;
        }
        self.inner.lister.send(List { request, deleted, deadline, permit }).await.unwrap_or(Err(Failure::ShuttingDown))
    }

    /// Counts a bucket's keys. Replicas keep counts only for whole buckets, so for a caller with narrower read access
    /// every partition is reported as unknown and has to be listed.
    #[boxed]
    pub async fn count(&self, caller: &Caller, bucket: Bytes, deadline: Moment) -> Result<Counted, Failure> {
        if !caller.could(Need::Bucket(Right::Read, &bucket)) || self.ring.load().buckets.is_transactional(&bucket) {
            let unknown = (0..self.ring.load().ring.partitions()).map(|partition| Partition(partition as u16));
            return Ok(Counted { keys: 0, unknown: unknown.collect() });
        }
        self.inner.lister.send(Count { bucket, deadline }).await.map_err(|_| Failure::ShuttingDown)
    }

    /// Produces a report, or starts a repair or backup, if the caller has the permission.
    #[boxed]
    pub async fn show(&self, caller: &Caller, what: Inspect) -> Result<Inspection, Failure> {
        caller.may(match &what {
            // Every client needs the ring to route requests.
            Inspect::Ring => Need::Login,
            Inspect::Locate(key) => Need::key(Right::Read, key),
            Inspect::Status | Inspect::Stats | Inspect::Tombstones(_) => WATCH,
            Inspect::Cluster | Inspect::Service | Inspect::Transfers | Inspect::Hints | Inspect::AntiEntropy => {
                Need::Progress
            }
            Inspect::Repair { .. } => ADMIN,
        })?;
        if let Inspect::Repair { .. } = what {
            caller.began("repair");
        }
        let mut shown = self.inner.inspector.send(Show(what)).await.map_err(|_| Failure::ShuttingDown)?;
        if let Inspection::Ring(report) = &mut shown {
            hide_others(caller, &mut report.buckets);
        }
        if let (Inspection::Stats(report), Ok(groups)) = (&mut shown, self.redis.groups.get()) {
            self.add_transaction_stats(report);
            report.groups = groups.own_totals().await;
            self.add_bucket_sizes(report).await;
        }
        Ok(shown)
    }

    /// The status and traffic of every node that answers.
    pub async fn samples(&self, caller: &Caller) -> Result<Vec<Sample>, Denied> {
        caller.may(WATCH)?;
        Ok(self.collect_samples().await)
    }

    /// The workload of every node that answers, without the keys that the caller may not read.
    #[boxed]
    pub async fn workload(&self, caller: &Caller) -> Result<WorkloadReports, Denied> {
        caller.may(WATCH)?;
        let mut reports = self.collect_workloads().await;
        for report in &mut reports.nodes {
            let slow = report.slowest.iter_mut().map(|slow| &mut slow.key);
            for key in report.keys.iter_mut().map(|(key, _)| key).chain(slow) {
                key.take_if(|key| !caller.could(Need::SeeName(&key.bucket, &key.name)));
            }
        }
        Ok(reports)
    }

    /// The nodes that this one cannot reach; `None` if the caller may not see that.
    pub async fn unreachable_nodes(&self, caller: &Caller) -> Option<BTreeSet<NodeId>> {
        if caller.could(Need::Progress) { Some(self.peers_without_link().await) } else { None }
    }

    /// The state of every transactional bucket. The caller must have checked the `watch` permission.
    pub async fn group_reports(&self) -> Vec<GroupReport> {
        GroupReport::totals(&self.shard_reports().await)
    }

    /// Empty unless the bucket is transactional.
    pub fn shard_routes(&self, bucket: &[u8]) -> Vec<ShardRoute> {
        self.redis.groups.get().map_or(vec![], |groups| groups.routes(bucket))
    }

    /// Like [`NodeHandle::group_reports`], for each shard.
    pub async fn shard_reports(&self) -> Vec<ShardReport> {
        match self.redis.groups.get() {
            Ok(groups) => groups.reports().await,
            Err(_) => vec![],
        }
    }

    /// The node's status without a permission check, for readiness probes.
    pub async fn own_status(&self) -> Option<Inspection> {
        self.inner.inspector.send(Show(Inspect::Status)).await.ok()
    }

    /// Authorizes a request to the coordination service and runs it with [`GatewayConnection::perform`].
    pub async fn ask_tree(
        caller: &Caller,
        gateway: &GatewayConnection,
        request: TreeRequest,
        within: Duration,
    ) -> Result<TreeAnswer, TreeFailure> {
        // The audit text omits znode data, which may be secret.
        let (need, change) = match &request {
            TreeRequest::Buckets => (Need::Login, None),
            TreeRequest::Get { path, .. } if path == POLICIES_PATH => (Need::Login, None),
            TreeRequest::Get { path, .. } if path == LastBackup::PATH => (WATCH, None),
            // Backups update it with only the permission `admin`.
            TreeRequest::Get { path, .. } if path == BackupPlaces::PATH && !caller.could(ADMIN) => (WATCH, None),
            TreeRequest::Get { path, .. } if path.starts_with(DAMAGE_PREFIX) => (WATCH, None),
            TreeRequest::Get { .. } | TreeRequest::List { .. } | TreeRequest::Watch { .. } => (ADMIN, None),
            TreeRequest::Create { path, .. } => (ADMIN, Some(format!("coord create {path}"))),
            TreeRequest::Set { path, .. } => (ADMIN, Some(format!("coord set {path}"))),
            TreeRequest::Delete { path, .. } => (ADMIN, Some(format!("coord delete {path}"))),
            TreeRequest::SetBucket { bucket, properties } => {
                (Need::to_configure(bucket.as_bytes()), Some(format!("bucket set {bucket} {properties:?}")))
            }
            TreeRequest::Change(change) if change.is_write() => (ADMIN, Some(format!("cluster {change:?}"))),
            TreeRequest::Change(_) => (Need::Progress, None),
        };
        caller.may(need)?;
        let mut answer = gateway.perform(request, within).await;
        match (&mut answer, change) {
            (answer, Some(change)) => caller.changed(&change, answer),
            (Ok(TreeAnswer::Buckets(report)), _) => hide_others(caller, &mut report.buckets),
            (Ok(TreeAnswer::Node(node)), _) if node.path == POLICIES_PATH => {
                let mut policies = Policies::decode(&node.data).unwrap_or_default();
                policies.retain(|name| caller.could(Need::Properties(name.as_bytes())));
                node.data = policies.encode();
            }
            // The permission may have been revoked while the watch was waiting.
            (Ok(TreeAnswer::Watched(_)), _) => caller.may(ADMIN)?,
            _ => {}
        }
        answer
    }

    /// Shows or changes users and permissions, or reports on the listeners.
    #[boxed]
    pub async fn access(
        &self,
        caller: &Caller,
        request: AccessRequest,
        within: Duration,
    ) -> Result<AccessAnswer, TreeFailure> {
        // Leave time to send the response that lists the nodes still missing the change.
        let until = now() + within.mul_f64(0.9);
        let (users, wait) = match request {
            AccessRequest::Doors => {
                caller.may(Need::Progress)?;
                return Ok(AccessAnswer::Doors(self.guard.report()));
            }
            AccessRequest::Users { wait } => {
                caller.may(ADMIN)?;
                (self.gateway.users(until).await?, wait)
            }
            AccessRequest::Change { user, change } => {
                caller.may(ADMIN)?;
                let changed = self.gateway.change_user(&user, &change, until).await;
                caller.changed(&format!("user {user} {change}"), &changed);
                (Arc::new(changed?), true)
            }
        };
        let missing = self.gateway.missing(users.version, wait, until).await?;
        Ok(AccessAnswer::Users(UsersReport::new(&users, missing, !self.guard.is_open())))
    }
}

/// Removes the buckets on which the caller has no permission.
fn hide_others(caller: &Caller, buckets: &mut ReportedBuckets) {
    buckets.settings.retain(|name, _| caller.could(Need::Properties(name.as_bytes())));
}
