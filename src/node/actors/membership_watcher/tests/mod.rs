//! Tests of the membership watcher with an in-process coordination service and virtual time.

mod interrupted;

use std::sync::Mutex;

use interrupted::FlakyService;
use kv_coordination::api::Session;
use kv_coordination::local::Local;
use kv_coordination::registry::{self, Alarm, AlarmKind, Founding, Live};
use kv_coordination::tree::SessionId;
use kv_core::bucket::PropertyChanges;
use kv_core::id::{ClusterId, Epoch, NodeId, Start, StoreId};
use tokio::sync::{oneshot, watch};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::sleep;

use super::*;
use crate::actors::replica::messages::Settle;
use crate::actors::ring_manager::{Follow, Follower, NewMembership, RingChanged};
use crate::cluster::view::SharedRing;
use crate::fixture::{epoch, founding, simulated_env};
use crate::runtime::env::now;

const TIMEOUT: Duration = Duration::from_secs(10);
const NODE: NodeId = NodeId(1);

/// A replica with a pending write that becomes durable only when the test allows it.
struct StalledReplica(watch::Receiver<bool>);

impl Actor for StalledReplica {
    type Context = Context<Self>;
}

impl Handler<RingChanged> for StalledReplica {
    type Result = ();

    fn handle(&mut self, _: RingChanged, _: &mut Context<Self>) {}
}

impl Handler<Settle> for StalledReplica {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: Settle, _: &mut Context<Self>) -> ResponseFuture<()> {
        let mut is_durable = self.0.clone();
        Box::pin(async move { drop(is_durable.wait_for(|durable| *durable).await) })
    }
}

/// The events received from the watcher.
#[derive(Default)]
struct Notes {
    saved: Mutex<Vec<Epoch>>,
    seen: Mutex<Option<Arc<View>>>,
    readings: Mutex<u32>,
    refused: Mutex<Option<Verdict>>,
}

impl LastKnown for Notes {
    fn save(&self, membership: Membership, _: Arc<Users>) -> oneshot::Receiver<()> {
        self.saved.lock().unwrap().push(membership.epoch);
        oneshot::channel().1
    }
}

impl Listener for Notes {
    fn seen(&self, view: &Arc<View>, _: RateLimits, _: Cordons) {
        *self.seen.lock().unwrap() = Some(view.clone());
        *self.readings.lock().unwrap() += 1;
    }

    fn refused(&self, verdict: &Verdict) {
        *self.refused.lock().unwrap() = Some(verdict.clone());
    }
}

/// A single-node cluster that runs only the watcher, with an observer.
struct Fixture {
    service: FlakyService,
    operator: Box<dyn Session>,
    ring: SharedRing,
    notes: Arc<Notes>,
    parts: WatcherParts,
    watcher: Addr<MembershipWatcher>,
}

fn start(number: u64) -> Start {
    Start { store: StoreId(1), number, nonce: number * 100 }
}

fn joiner(number: u64) -> Joiner {
    let (cluster, address) = (Some(ClusterId(7)), "node1:8000".into());
    Joiner { cluster, node: Some(NODE), start: start(number), address, zone: None, weight: None }
}

fn alarm() -> Alarm {
    let address = "node9:8000".into();
    Alarm {
        kind: AlarmKind::Cloned,
        node: NodeId(9),
        address,
        start: 1,
        nonce: 1,
        registered: 2,
        since_ms: 0,
        rest: Default::default(),
    }
}

impl Fixture {
    /// `known` is the epoch of the node's ring before its first session.
    async fn set(known: Epoch) -> Fixture {
        let local = Local::new();
        let (clock, begun) = (local.clone(), now());
        spawn_local(async move {
            loop {
                sleep(Duration::from_millis(50)).await;
                clock.tick(begun.elapsed().as_millis() as u64);
            }
        });
        let service = FlakyService::new(local);
        let operator = service.local.open(Duration::from_secs(600)).await.unwrap();
        let founding = Founding { partitions: 8, replication: 1, ..founding(ClusterId(7), 1) };
        registry::found(&*operator, &founding, 0, &mut || StoreId(2)).await.unwrap();
        let mut membership = registry::read(&*operator).await.unwrap().membership();
        membership.epoch = known;

        let env = simulated_env(1, Duration::ZERO);
        let (first, published) = oneshot::channel();
        let ring_manager = env.start(0, move |_| RingManager::new(first, |_| {}));
        ring_manager.do_send(NewMembership(membership));
        let ring = published.await.unwrap();
        let notes = Arc::new(Notes::default());
        let parts = WatcherParts {
            service: Arc::new(service.clone()),
            joiner: joiner(1),
            timeout: TIMEOUT,
            config: Arc::new(Config::default()),
            lease: Lease::none(),
            session: SharedSession::default(),
            users: Arc::default(),
            last_known: notes.clone(),
            ring_manager,
            listener: notes.clone(),
            env: env.clone(),
        };
        let watcher = env.start(0, {
            let parts = parts.clone();
            move |_| MembershipWatcher::new(parts)
        });
        Fixture { service, operator, ring, notes, parts, watcher }
    }

    fn is_leased(&self) -> bool {
        self.parts.lease.is_held(self.parts.env.boot_time())
    }

    fn session(&self) -> Option<SessionId> {
        self.parts.session.load().as_ref().map(|session| session.id())
    }

    async fn live(&self) -> Option<Live> {
        registry::read(&*self.operator).await.unwrap().live.remove(&NODE)
    }

    async fn until(&self, what: &str, mut holds: impl FnMut(&Fixture) -> bool) {
        for _ in 0..60_000 {
            if holds(self) {
                return;
            }
            sleep(Duration::from_millis(1)).await;
        }
        panic!("in a minute it never came that {what}");
    }

    async fn until_leased(&self) {
        self.until("the lease is held", Fixture::is_leased).await;
    }

    async fn set_bucket(&self) {
        let mut changes = PropertyChanges::default();
        changes.add("sloppy", "false").unwrap();
        registry::update_bucket(&*self.operator, "b", &changes).await.unwrap();
    }
}

/// Runs a test on a node that has not received a ring from the service yet.
async fn with_fixture<F: Future<Output = ()>>(case: impl FnOnce(Fixture) -> F) {
    LocalSet::new().run_until(async { case(Fixture::set(epoch(0)).await).await }).await;
}

#[tokio::test(start_paused = true)]
async fn the_lease_comes_after_the_ring_and_its_acknowledgement() {
    with_fixture(async |fixture: Fixture| {
        assert!(!fixture.is_leased());
        fixture.until_leased().await;
        assert_eq!(fixture.ring.load().ring.epoch, epoch(1));
        let live = fixture.live().await.unwrap();
        assert_eq!((live.start(), live.epoch), (start(1), Some(epoch(1))));
        assert_eq!(*fixture.notes.saved.lock().unwrap(), [epoch(1)]);
        assert_eq!(fixture.notes.seen.lock().unwrap().as_ref().unwrap().cluster.id, ClusterId(7));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn changes_arrive_and_are_acknowledged() {
    with_fixture(async |fixture: Fixture| {
        fixture.until_leased().await;
        fixture.set_bucket().await;
        fixture.until("the new ring is published", |fixture| fixture.ring.load().ring.epoch == epoch(2)).await;
        assert!(!fixture.ring.load().buckets.settings(b"b").sloppy);
        let saved = |fixture: &Fixture| *fixture.notes.saved.lock().unwrap() == [epoch(1), epoch(2)];
        fixture.until("it is kept", saved).await;
        while fixture.live().await.unwrap().epoch != Some(epoch(2)) {
            sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn other_changes_are_batched_but_a_new_ring_is_not() {
    with_fixture(async |fixture: Fixture| {
        fixture.until_leased().await;
        let before = *fixture.notes.readings.lock().unwrap();
        let alarms = |fixture: &Fixture| fixture.notes.seen.lock().unwrap().as_ref().unwrap().alarms.len();
        for store in 10..20 {
            registry::raise(&*fixture.operator, StoreId(store), alarm()).await.unwrap();
            sleep(Duration::from_millis(5)).await;
        }
        fixture.until("all alarms are seen", |fixture| alarms(fixture) == 10).await;
        assert!(*fixture.notes.readings.lock().unwrap() - before <= 2, "each alarm made it read everything");

        registry::raise(&*fixture.operator, StoreId(20), alarm()).await.unwrap();
        sleep(Duration::from_millis(5)).await;
        fixture.set_bucket().await;
        sleep(Duration::from_millis(5)).await;
        assert_eq!(fixture.ring.load().ring.epoch, epoch(2));
        assert_eq!(alarms(&fixture), 11);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_session_is_kept_for_long() {
    with_fixture(async |fixture: Fixture| {
        fixture.until_leased().await;
        let session = fixture.session();
        for _ in 0..1_000 {
            sleep(TIMEOUT / 100).await;
            assert!(fixture.is_leased());
        }
        assert_eq!(fixture.session(), session);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_short_silence_costs_nothing() {
    with_fixture(async |fixture: Fixture| {
        fixture.until_leased().await;
        let session = fixture.session();
        fixture.service.reach(false);
        sleep(TIMEOUT / 2).await;
        fixture.service.reach(true);
        for _ in 0..100 {
            assert!(fixture.is_leased());
            sleep(TIMEOUT / 100).await;
        }
        assert_eq!(fixture.session(), session);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_lease_runs_out_before_the_session_and_a_new_one_brings_another() {
    with_fixture(async |fixture: Fixture| {
        fixture.until_leased().await;
        let session = fixture.session();
        fixture.service.reach(false);
        fixture.until("the lease has run out", |fixture| !fixture.is_leased()).await;
        assert!(fixture.live().await.is_some(), "the lease outlived the session");
        while fixture.live().await.is_some() {
            assert!(!fixture.is_leased());
            sleep(Duration::from_millis(10)).await;
        }
        // The cluster changes without this node.
        fixture.set_bucket().await;
        sleep(TIMEOUT * 3).await;
        assert!(!fixture.is_leased());
        assert_eq!(fixture.ring.load().ring.epoch, epoch(1), "it serves by the ring that it has");

        fixture.service.reach(true);
        fixture.until_leased().await;
        assert_eq!(fixture.ring.load().ring.epoch, epoch(2));
        assert_ne!(fixture.session(), session);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_ended_session_ends_the_lease() {
    with_fixture(async |fixture: Fixture| {
        fixture.until_leased().await;
        let (session, held) = (fixture.session(), fixture.parts.session.load_full().unwrap());
        held.close().await.unwrap();
        fixture.until("the lease has ended", |fixture| !fixture.is_leased()).await;
        fixture
            .until("there is another session", |fixture| fixture.session().is_some_and(|s| Some(s) != session))
            .await;
        fixture.until_leased().await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_hung_disk_does_not_block_the_cluster() {
    with_fixture(async |fixture: Fixture| {
        fixture.until_leased().await;
        let (durable, is_durable) = watch::channel(false);
        let replica = fixture.parts.env.start(0, |_| StalledReplica(is_durable));
        fixture.parts.ring_manager.do_send(Follow(Follower::Replica(replica.clone().recipient(), replica.recipient())));
        fixture.set_bucket().await;
        while fixture.live().await.is_some() {
            sleep(Duration::from_millis(10)).await;
        }
        assert!(!fixture.is_leased(), "the lease outlived the session");
        for _ in 0..100 {
            sleep(TIMEOUT / 10).await;
            assert!(!fixture.is_leased() && fixture.live().await.is_none(), "it holds the others up again");
        }
        durable.send_replace(true);
        fixture.until_leased().await;
        assert_eq!(fixture.live().await.unwrap().epoch, Some(epoch(2)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_live_entry_is_made_again() {
    with_fixture(async |fixture: Fixture| {
        fixture.until_leased().await;
        let session = fixture.session();
        fixture.operator.delete(&"/kv/live/1".parse().unwrap(), None).await.unwrap();
        while fixture.live().await.and_then(|live| live.epoch).is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(fixture.session(), session);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_later_start_of_the_store_ends_this_one() {
    with_fixture(async |fixture: Fixture| {
        fixture.until_leased().await;
        registry::register(&*fixture.operator, &joiner(2), 0).await.unwrap();
        fixture.until("the verdict is told", |fixture| fixture.notes.refused.lock().unwrap().is_some()).await;
        let verdict = Verdict::RolledBack { store: StoreId(1), shown: 1, seen: 2 };
        assert_eq!(*fixture.notes.refused.lock().unwrap(), Some(verdict));
        assert!(!fixture.is_leased());
        sleep(TIMEOUT * 3).await;
        assert_eq!((fixture.is_leased(), fixture.session()), (false, None));
        assert_eq!(fixture.live().await.unwrap().start(), start(2));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_is_gone_at_once() {
    with_fixture(async |fixture: Fixture| {
        fixture.until_leased().await;
        fixture.watcher.send(Leave).await.unwrap();
        assert_eq!((fixture.live().await, fixture.is_leased(), fixture.session()), (None, false, None));
        sleep(TIMEOUT).await;
        assert_eq!(fixture.live().await, None);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_older_ring_from_the_service_is_rejected() {
    let case = async {
        let fixture = Fixture::set(epoch(9)).await;
        for _ in 0..1_000 {
            sleep(Duration::from_millis(10)).await;
            assert!(!fixture.is_leased());
        }
        assert_eq!(fixture.ring.load().ring.epoch, epoch(9));
        assert!(fixture.notes.saved.lock().unwrap().is_empty());
        for _ in 1..9 {
            let mut changes = PropertyChanges::default();
            let sloppy = registry::read(&*fixture.operator).await.unwrap().buckets["default"].sloppy;
            changes.add("sloppy", if sloppy { "false" } else { "true" }).unwrap();
            registry::update_bucket(&*fixture.operator, "default", &changes).await.unwrap();
        }
        fixture.until_leased().await;
    };
    LocalSet::new().run_until(case).await;
}
