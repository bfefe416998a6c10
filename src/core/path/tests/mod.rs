//! One table for each decision. A row changes the default [`Scene`] and names the outcome.

mod placement;
mod request;
mod round;
mod scope;
mod write;

use std::time::Duration;

use bytes::Bytes;

use super::{NodeState, Requirements, Source};
use crate::bucket::{BucketKind, BucketSettings, OnSiblings};
use crate::fixture::{member, stores};
use crate::id::{Epoch, NodeId, Partition, StoreId};
use crate::impairment::{Cause, Impairment, Ranking, Slowness};
use crate::key::Key;
use crate::limits::Limits;
use crate::request::{Change, Condition, Edit, Failure, Kind, Operation, Options, Request};
use crate::ring::{Ring, Route};
use crate::version::Timestamp;

const OLDER: Epoch = Epoch { generation: 0, counter: 1 };
const CURRENT: Epoch = Epoch { generation: 0, counter: 2 };
const NEWER: Epoch = Epoch { generation: 0, counter: 3 };
/// The scene's clock advances by one each millisecond.
const NOW: Timestamp = 10_000;
const MAJORITY: Requirements = Requirements { n: 3, r: 2, w: 2, is_strict: false, merge: None, is_zonal: false };
const MOVED: Failure = Failure::Moved { epoch: CURRENT };

/// By default, store 1 coordinates in a healthy cluster. Stores 1 to 3 are the primaries, and 4 and 5 the fallbacks.
struct Scene {
    own: u128,
    route: Route,
    bucket: BucketSettings,
    limits: Limits,
    down: Vec<u128>,
    drained: Vec<u128>,
    ranking: Ranking,
    has_lease: bool,
    accepts_writes: bool,
    is_starting: bool,
    are_links_stable: bool,
}

impl Default for Scene {
    fn default() -> Scene {
        let (owners, strangers) = (stores(&[1, 2, 3]), stores(&[4, 5]));
        Scene {
            own: 1,
            route: Route { partition: Partition(0), since: CURRENT, owners, others: vec![], strangers },
            bucket: BucketSettings::default(),
            limits: Limits::default(),
            down: vec![],
            drained: vec![],
            ranking: Ranking::default(),
            has_lease: true,
            accepts_writes: true,
            is_starting: false,
            are_links_stable: true,
        }
    }
}

impl Scene {
    fn mark_slow(&mut self, store: u128) {
        let slow = Some(Slowness { cause: Cause::Disk, delay_ms: 300, recovering: false });
        self.ranking.set(StoreId(store), &Impairment { slow, ..Impairment::default() });
    }
}

impl NodeState for Scene {
    fn store(&self) -> StoreId {
        StoreId(self.own)
    }

    fn node(&self) -> NodeId {
        NodeId(self.own as u32)
    }

    fn limits(&self) -> &Limits {
        &self.limits
    }

    fn request_timeout(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn timestamp(&self) -> Timestamp {
        NOW
    }

    fn time_until(&self, timestamp: Timestamp) -> Duration {
        Duration::from_millis(timestamp.saturating_sub(NOW))
    }

    fn has_lease(&self) -> bool {
        self.has_lease
    }

    fn accepts_writes(&self) -> bool {
        self.accepts_writes
    }

    fn merges(&self, bucket: &BucketSettings) -> bool {
        bucket.kind() == BucketKind::Merging
    }

    fn live(&self) -> impl Fn(StoreId) -> bool {
        |store| !self.down.contains(&store.0)
    }

    fn reaches_all_members(&self, _: &Ring) -> bool {
        self.down.is_empty()
    }

    /// Stores with higher numbers are faster.
    fn latency_us(&self, store: StoreId) -> u32 {
        100 - store.0 as u32
    }

    fn ranking(&self) -> &Ranking {
        &self.ranking
    }

    fn is_drained(&self, store: StoreId) -> bool {
        self.drained.contains(&store.0)
    }

    fn is_starting(&self) -> bool {
        self.is_starting
    }

    fn are_links_stable(&self) -> bool {
        self.are_links_stable
    }
}

/// A description, the change to the table's default case, and the expected outcome.
type Row<'a, Case, Outcome> = (&'a str, &'a dyn Fn(&mut Case), Outcome);

fn check<Case: Default, Outcome: PartialEq + std::fmt::Debug>(
    decide: impl Fn(&Case) -> Outcome,
    rows: &[Row<Case, Outcome>],
) {
    for (description, change, expected) in rows {
        let mut case = Case::default();
        change(&mut case);
        assert_eq!(decide(&case), *expected, "{description}");
    }
}

fn ring() -> Ring {
    Ring::new(CURRENT, 1, 3, (1..=5).map(|store| member(store, "", 1)).collect()).unwrap()
}

fn no_primary(kind: Kind) -> Failure {
    let (missing, unleased) = ([1, 2, 3].map(NodeId).into(), vec![]);
    let (needed, primaries_needed) = (2, 2);
    Failure::QuorumNotMet {
        kind,
        needed,
        got: 0,
        primaries_needed,
        primaries_got: 0,
        missing,
        unleased,
        applied: false,
    }
}

fn request(operation: Operation) -> Request {
    Request { operation, options: Options::default() }
}

fn strict(request: Request) -> Request {
    Request { options: Options { strict: true, ..request.options }, ..request }
}

fn get() -> Request {
    request(Operation::Get { key: Key::bare("k") })
}

fn put(context: Option<Bytes>) -> Request {
    let (key, value) = (Key::bare("k"), Bytes::from_static(b"value"));
    request(Operation::Put { key, value, metadata: None, context, ttl_ms: None, blind: None })
}

fn set() -> Request {
    put(None)
}

fn del() -> Request {
    request(Operation::Delete { key: Key::bare("k"), context: None })
}

fn edit(condition: Condition, change: Change) -> Request {
    let edit = Edit { condition, change, fetch: false, on_siblings: OnSiblings::Error };
    request(Operation::Edit { key: Key::bare("k"), edit })
}

fn incr() -> Request {
    edit(Condition::Always, Change::Add { number: 1 })
}

#[test]
fn sources() {
    use Source::*;
    for (source, is_ordered, is_local_command, assigned_at, unordered, repeated) in [
        (Client, false, false, None, Client, Repeat(NEWER)),
        (Command, true, true, None, SloppyCommand, Repeat(NEWER)),
        (SloppyCommand, false, true, None, SloppyCommand, Repeat(NEWER)),
        (Forwarded(OLDER), false, false, Some(OLDER), Forwarded(OLDER), Repeat(NEWER)),
        (ForwardedCommand(OLDER), true, false, Some(OLDER), Forwarded(OLDER), Repeat(NEWER)),
        (Round(OLDER), false, false, Some(OLDER), Round(OLDER), Round(NEWER)),
        (Repeat(OLDER), false, false, Some(OLDER), Repeat(OLDER), Repeat(NEWER)),
    ] {
        let properties = (source.is_ordered(), source.is_local_command(), source.assigned_at());
        assert_eq!(properties, (is_ordered, is_local_command, assigned_at), "{source:?}");
        assert_eq!((source.unordered(), source.repeated(NEWER)), (unordered, repeated), "{source:?}");
    }
}
