//! Strict requests need a lease; sloppy requests do not. The nodes run in this process, and the tests control their
//! leases.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kv::client::{Client, ClientError, Failure};
use kv_coordination::local::Local;
use kv_core::bucket::QuorumSize;
use kv_core::id::{NodeId, StoreId};
use kv_core::key::Key;
use kv_core::request::{Kind, Operation, Options};
use kv_core::version::{Dot, Object};
use kv_daemon::server::Server;
use kv_node::cluster::lease::Lease;
use kv_node::runtime::env::{Env, Observer, Simulated};
use kv_test_support::native::Native;
use kv_test_support::wait::until_true;
use kv_testing::{free_addresses, wait_until_linked};

use crate::cluster::embedded;

pub struct Nodes {
    pub servers: Vec<Server>,
    addresses: Vec<String>,
    leases: Vec<Lease>,
    /// Retries on another node when that is safe.
    pub client: Client,
}

impl Nodes {
    /// Starts `count` nodes, with sessions long enough that no renewal interferes with the test's changes to the
    /// leases. `surroundings` receives the slot that will hold the node's lease.
    pub async fn start(count: u32, surroundings: impl Fn(LeaseSlot) -> Env) -> Nodes {
        let addresses = free_addresses(count as usize).unwrap();
        let (mut servers, mut leases) = (vec![], vec![]);
        let service = Local::new();
        for id in 1..=count {
            let mut config = embedded::config(id, &addresses);
            config.cluster.coordination.session_timeout_ms = 600_000;
            let slot = LeaseSlot::default();
            let server = embedded::start(config, service.clone(), surroundings(slot.clone())).await;
            let lease = server.node.handle.lease.clone();
            let _ = slot.set(lease.clone());
            until_true("a lease", async || lease.is_held(server.node.handle.env.boot_time())).await;
            servers.push(server);
            leases.push(lease);
        }
        let running = (1..).map(NodeId).zip(addresses.clone()).collect();
        wait_until_linked(&running, Duration::from_secs(30)).await.unwrap();
        let client = Client::builder().servers(&addresses).connect().await.unwrap();
        Nodes { servers, addresses, leases, client }
    }

    pub async fn stop(self) {
        for server in self.servers {
            server.stop().await;
        }
    }
}

/// Holds a node's lease once the node has started.
pub type LeaseSlot = Arc<OnceLock<Lease>>;

fn real(_: LeaseSlot) -> Env {
    Env::real(1)
}

fn failure<T: std::fmt::Debug>(result: Result<T, ClientError>) -> Failure {
    match result {
        Err(ClientError::Failure(failure)) => failure,
        other => panic!("{other:?} is no failure of the cluster"),
    }
}

/// The failure of a strict read with R = 3 that the node at `address` coordinates.
async fn strict_read_of_all(address: &str) -> Failure {
    let options = Options { r: Some(QuorumSize::Count(3)), strict: true, ..Options::default() };
    let get = Operation::Get { key: Key::bare("k") };
    Native::connect(address).await.call(get, options).await.unwrap_err()
}

/// Runs the test and its nodes on one event loop.
pub fn run(story: impl Future<Output = ()>) {
    actix_rt::System::new().block_on(story);
}

#[test]
fn without_leases_only_the_sloppy_are_served() {
    run(async {
        let nodes = Nodes::start(3, real).await;
        let client = &nodes.client;
        client.put("k", "1").w(3).strict().await.unwrap();
        nodes.leases.iter().for_each(Lease::end);

        let refused = failure(client.put("k", "2").w(2).strict().await);
        assert!(
            matches!(refused, Failure::RingMayBeStale { kind: Kind::Write, applied: false, .. }) && refused.retryable(),
            "{refused}"
        );
        let refused = failure(client.get("k").r(2).pr(1).await);
        assert!(matches!(refused, Failure::RingMayBeStale { kind: Kind::Read, .. }), "{refused}");

        let read = client.get("k").r(3).await.unwrap();
        assert_eq!(read.value().unwrap().as_ref(), b"1", "what was refused was not written");
        client.put("k", "3").w(3).context(&read.context).await.unwrap();

        let now = nodes.servers[0].node.handle.env.boot_time();
        nodes.leases.iter().for_each(|lease| lease.extend(now, Duration::from_secs(600)));
        let read = client.get("k").r(3).strict().await.unwrap();
        assert_eq!(read.value().unwrap().as_ref(), b"3");
        nodes.stop().await;
    });
}

#[test]
fn an_owner_without_a_lease_counts_in_r_and_w_alone() {
    run(async {
        let nodes = Nodes::start(3, real).await;
        let client = &nodes.client;
        nodes.leases[2].end();

        // Two nodes have a lease, so these succeed whichever node is tried first.
        client.put("k", "1").w(2).strict().await.unwrap();
        client.get("k").r(2).strict().await.unwrap();
        client.put("k", "2").w(3).pw(2).await.unwrap();
        assert_eq!(client.get("k").r(3).pr(2).await.unwrap().replicas.len(), 3);

        let short = failure(client.put("k", "3").w(3).strict().await);
        let Failure::QuorumNotMet { primaries_got, unleased, applied: true, .. } = &short else { panic!("{short}") };
        assert!(*primaries_got <= 2 && unleased[..] == [NodeId(3)], "{short}");

        // Each node is asked directly, because the client's order depends on which nodes were slow recently.
        for id in [1, 2] {
            let short = strict_read_of_all(&nodes.addresses[id - 1]).await;
            let Failure::QuorumNotMet { unleased, .. } = &short else { panic!("{short}") };
            assert_eq!(unleased[..], [NodeId(3)], "{short}");
        }
        let refused = strict_read_of_all(&nodes.addresses[2]).await;
        assert_eq!(refused, Failure::RingMayBeStale { kind: Kind::Read, node: NodeId(3), applied: false });
        nodes.stop().await;
    });
}

/// Ends a lease after the store has relied on it a given number of times.
struct EndsLease {
    lease: LeaseSlot,
    /// Remaining uses. Zero means disarmed.
    left: Arc<AtomicU64>,
    /// The value for `left` when a dot is minted. Minting counts as one use.
    from_minting: u64,
}

impl Observer for EndsLease {
    fn minted(&self, store: StoreId, _: &Key, _: Dot, _: &Object) {
        self.left.store(self.from_minting, Ordering::Relaxed);
        self.strict_counted(store);
    }

    fn strict_counted(&self, _: StoreId) {
        if self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)) == Ok(1) {
            self.lease.get().unwrap().end();
        }
    }
}

/// Starts one node whose lease ends after `left` replies, or after `from_minting` uses by a write.
async fn one_node(left: &Arc<AtomicU64>, from_minting: u64) -> Nodes {
    Nodes::start(1, |lease| {
        let observer = EndsLease { lease, left: left.clone(), from_minting };
        let sync_us_max = Arc::new(AtomicU64::new(1));
        Env::simulated(1, Simulated { seed: 1, skew_ms: Arc::default(), sync_us_max, observer: Arc::new(observer) })
    })
    .await
}

/// The lease ends after the dot is minted and before the object is durable, so the replica does not count.
#[test]
fn a_lease_that_ends_before_the_write_is_durable_does_not_count() {
    run(async {
        let nodes = one_node(&Arc::default(), 1).await;
        let short = failure(nodes.client.put("k", "1").w(1).strict().await);
        let Failure::QuorumNotMet { primaries_got: 0, unleased, applied: true, .. } = &short else { panic!("{short}") };
        assert_eq!(unleased[..], [NodeId(1)]);
        nodes.stop().await;
    });
}

/// The lease ends after the replica is counted and before the reply. The write is stored but must not be acknowledged.
#[test]
fn a_write_whose_coordinator_loses_its_lease_has_an_unknown_outcome() {
    run(async {
        let nodes = one_node(&Arc::default(), 2).await;
        let unknown = failure(nodes.client.put("k", "1").w(1).strict().await);
        assert_eq!(unknown, Failure::RingMayBeStale { kind: Kind::Write, node: NodeId(1), applied: true });
        assert!(unknown.outcome_unknown() && !unknown.retryable());
        assert_eq!(nodes.client.get("k").r(1).await.unwrap().value().unwrap().as_ref(), b"1");
        nodes.stop().await;
    });
}

#[test]
fn a_read_whose_coordinator_loses_its_lease_is_refused() {
    run(async {
        let left = Arc::default();
        let nodes = one_node(&left, 0).await;
        nodes.client.put("k", "1").w(1).strict().await.unwrap();
        left.store(1, Ordering::Relaxed);
        let refused = failure(nodes.client.get("k").r(1).strict().await);
        assert_eq!(refused, Failure::RingMayBeStale { kind: Kind::Read, node: NodeId(1), applied: false });
        nodes.stop().await;
    });
}
