//! The server side of joining: answers join requests and accepts coordination links from members.

use std::io;
use std::time::Duration;

use kv_coordination::nookeeper::types::RaftId;
use kv_coordination::registry;
use kv_wire::boxed;
use kv_wire::dial::send;
use kv_wire::frame::{FrameReader, GREETING};
use kv_wire::handshake::{Keeper, VERSION_10};
use kv_wire::join::{Admission, Join, Joined};
use kv_wire::net::{Detached, Stream};
use tokio::time::timeout;

use super::{Reception, register};

/// A joining node sends its request right after the handshake. A probe sends none.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of the temporary session in which a joining node is registered.
const SESSION_TIMEOUT: Duration = Duration::from_secs(5);

impl Reception {
    /// Answers a join request, or hands a member's coordination link to the embedded service.
    /// `users_version` is that of the users by which the caller was authenticated, unless it has a certificate or knows
    /// the cluster's ID.
    #[boxed]
    pub async fn serve(
        &self,
        from: Keeper,
        version: u16,
        users_version: Option<u64>,
        stream: Detached,
        wall_ms: u64,
    ) -> io::Result<()> {
        match self.nookeeper.get() {
            // A node without a cluster can only ask to join.
            _ if from.cluster.is_none() => {
                let admit = |join| async move { self.admit(&join, version, users_version, wall_ms).await };
                Self::answer(stream.attach()?, admit).await
            }
            Some(nookeeper) => {
                nookeeper.serve(from, stream);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Answers a join request with a final refusal.
    pub async fn refuse_join(stream: Stream, reason: String) -> io::Result<()> {
        Self::answer(stream, |_| async { Joined::Refused { reason } }).await
    }

    async fn answer<F: Future<Output = Joined>>(stream: Stream, decide: impl FnOnce(Join) -> F) -> io::Result<()> {
        let mut reader = FrameReader::new(stream, GREETING);
        let Ok(question) = timeout(IO_TIMEOUT, reader.read_one::<Join>()).await else { return Ok(()) };
        let Some(join) = question? else { return Ok(()) };
        let answer = decide(join).await;
        timeout(IO_TIMEOUT, send(reader.get_mut(), &answer)).await?
    }

    async fn admit(&self, join: &Join, version: u16, users_version: Option<u64>, wall_ms: u64) -> Joined {
        if self.me().cluster.is_none() {
            return self.judge_founder(join);
        }
        // The node registers itself, so that one which cannot reach ZooKeeper never becomes a member.
        if let Some(address) = self.zookeeper.get() {
            if version < VERSION_10 {
                let reason = "the cluster keeps its metadata in ZooKeeper, so joining needs KV 0.1.8 or newer".into();
                return Joined::Refused { reason };
            }
            return Joined::UseZooKeeper(address.clone());
        }
        if let Err(reason) = self.check_users(users_version) {
            return Joined::NotYet { reason };
        }
        if let Some(admission) = self.admit_founding_member(join) {
            return Joined::Admitted(admission);
        }
        let Some(service) = self.service.get() else { return Joined::NotYet { reason: self.waits_for() } };
        let session = match service.open(SESSION_TIMEOUT).await {
            Ok(session) => session,
            Err(error) => return Joined::NotYet { reason: error.to_string() },
        };
        // The local replica is certain to be current only now that a session has opened.
        let registered = match self.check_users(users_version) {
            Ok(()) => register(&*session, join, &self.vacancies, wall_ms).await,
            Err(reason) => Err(registry::Error::Awaited { reason }),
        };
        // If closing fails, the session expires.
        let _ = session.close().await;
        match registered {
            Ok(admission) => Joined::Admitted(admission),
            Err(error) if error.retryable_anew() => Joined::NotYet { reason: error.to_string() },
            Err(error) => Joined::Refused { reason: error.to_string() },
        }
    }

    /// Fails if the users have changed since `version`. A member that was down may have missed a new password, and the
    /// caller's next handshake is checked against it.
    fn check_users(&self, version: Option<u64>) -> Result<(), String> {
        let (Some(version), Some(nookeeper)) = (version, self.nookeeper.get()) else { return Ok(()) };
        match nookeeper.with_state(|state| registry::users::version_in(state.tree())) {
            Ok(current) if current <= version => Ok(()),
            Ok(_) => Err("the member has not applied the latest change of the users yet".into()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Answers a node that is about to create a cluster. Refuses if this node's configuration names a different
    /// founder: two founders would each get some of the nodes.
    fn judge_founder(&self, join: &Join) -> Joined {
        match (self.founder, self.me().node) {
            (Some(founder), Some(own)) if join.node != Some(founder) => Joined::Refused {
                reason: format!(
                    "node {own} is configured to have node {founder} create the cluster; use the same [[nodes]] list \
                     on all nodes"
                ),
            },
            _ => Joined::NotYet { reason: self.waits_for() },
        }
    }

    /// Admits a store that is already in the Raft membership, without a Raft write. The store may not know that it is a
    /// founding member, and without it there may be no majority to register it.
    fn admit_founding_member(&self, join: &Join) -> Option<Admission> {
        let me = self.me();
        let (cluster, name) = (me.cluster?, self.name()?.to_string());
        let store = join.start.store;
        let status = self.nookeeper.get()?.status();
        let id = RaftId { generation: me.generation, store };
        let endpoint = status.voters.get(&id).or_else(|| status.learners.get(&id))?;
        Some(Admission { cluster, name, node: endpoint.node(), store, generation: me.generation })
    }
}
