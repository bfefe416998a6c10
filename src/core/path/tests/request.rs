use std::time::Duration;

use bytes::Bytes;

use super::super::request::LINK_POLL;
use super::super::{MergeQuorums, Path, ProgramKind, Requirements, RoutedRequest, Source};
use super::{
    CURRENT, MAJORITY, MOVED, NEWER, NOW, OLDER, Row, Scene, check, del, edit, get, incr, no_primary, put, request,
    ring, set, strict,
};
use crate::bucket::{BlindWrite, CollectionMode, QuorumSize};
use crate::id::StoreId;
use crate::key::Key;
use crate::quorum::size::QuorumSizes;
use crate::request::{Change, Condition, Failure, Kind, Lifetime, Operation, Request};
use crate::version::Timestamp;

const QUEUE: Result<Path, Failure> = Ok(Path::Queue(MAJORITY));
const STRICT: Result<Path, Failure> = Ok(Path::Queue(Requirements { is_strict: true, ..MAJORITY }));

/// By default, a Redis `SET`.
struct Case {
    scene: Scene,
    request: Request,
    source: Source,
    program: Option<ProgramKind>,
    after: Option<Timestamp>,
    declined: Vec<(StoreId, Failure)>,
}

impl Default for Case {
    fn default() -> Case {
        let (scene, request, source) = (Scene::default(), set(), Source::Command);
        Case { scene, request, source, program: None, after: None, declined: vec![] }
    }
}

impl Case {
    fn on(&mut self, store: u128) -> &mut Case {
        self.scene.own = store;
        self
    }

    /// Each store declines with its own failure.
    fn decline(&mut self, request: Request, stores: &[u128]) {
        self.request = request;
        self.declined = stores.iter().map(|store| (StoreId(*store), refusal(*store))).collect();
    }

    fn run(&mut self, program: ProgramKind) {
        (self.request, self.program) = (edit(Condition::Always, Change::Run { program: Bytes::new() }), Some(program));
    }
}

fn refusal(store: u128) -> Failure {
    Failure::Invalid(format!("declined by {store}"))
}

fn forward(store: u128) -> Result<Path, Failure> {
    Ok(Path::Forward(StoreId(store)))
}

fn choose(Case { scene, request, source, program, after, declined }: &Case) -> Result<Path, Failure> {
    let routed =
        RoutedRequest { request, source: *source, program: *program, after: *after, declined, is_zonal: false };
    Path::choose(scene, &ring(), &scene.bucket, &scene.route, routed)
}

#[test]
fn only_a_begun_round_continues_in_a_bucket_that_became_transactional() {
    for (source, continues) in [(Source::Client, false), (Source::Command, false), (Source::Round(CURRENT), true)] {
        let mut case = Case { source, ..Case::default() };
        case.scene.bucket.transactions = true;
        assert_eq!(choose(&case).is_ok(), continues, "{source:?}");
    }
}

#[test]
fn of_unordered_requests_only_edits_queue() {
    let restore = request(Operation::Merge { key: Key::bare("k"), object: Bytes::new(), held_ms: None });
    let (client, forwarded) = (Source::Client, Source::Forwarded(CURRENT));
    let rows: &[Row<Case, _>] = &[
        ("read", &|c| (c.source, c.request) = (client, get()), Ok(Path::Read)),
        ("strict read", &|c| (c.source, c.request) = (client, strict(get())), Ok(Path::Read)),
        ("put", &|c| c.source = client, Ok(Path::Write)),
        ("delete", &|c| (c.source, c.request) = (client, del()), Ok(Path::Write)),
        ("restore", &|c| (c.source, c.request) = (client, restore.clone()), Ok(Path::Write)),
        ("forwarded put", &|c| c.source = forwarded, Ok(Path::Write)),
        ("sloppy SET", &|c| c.source = Source::SloppyCommand, Ok(Path::Write)),
        ("a round's write", &|c| c.source = Source::Round(CURRENT), Ok(Path::Write)),
        ("repeated write", &|c| c.source = Source::Repeat(CURRENT), Ok(Path::Write)),
        ("edit", &|c| (c.source, c.request) = (client, incr()), QUEUE),
        ("only commands are strict in a queue", &|c| (c.source, c.request) = (client, strict(incr())), QUEUE),
        ("edit on a fallback", &|c| (c.source, c.request, c.scene.own) = (client, incr(), 4), forward(1)),
        ("forwarded edit", &|c| (c.source, c.request, c.scene.own) = (forwarded, incr(), 2), QUEUE),
    ];
    check(choose, rows);
}

#[test]
fn the_command_and_its_quorums_decide_whether_it_queues() {
    let (one, all) = (Some(QuorumSize::One), Some(QuorumSize::All));
    let all_store = Ok(Path::Queue(Requirements { w: 3, ..MAJORITY }));
    let single = Ok(Path::Queue(Requirements { n: 1, r: 1, w: 1, ..MAJORITY }));
    let invalid = Err(Failure::Invalid("w=4, but only n=3 replicas are used".into()));
    let too_large = Err(Failure::TooLarge { what: "value".into(), bytes: 5, limit: 4 });
    let rows: &[Row<Case, _>] = &[
        ("GET", &|c| c.request = get(), Ok(Path::Read)),
        ("strict GET", &|c| c.request = strict(get()), STRICT),
        ("SET", &|_| {}, QUEUE),
        ("strict SET", &|c| c.request = strict(set()), STRICT),
        ("SET with w=all", &|c| c.request.options.w = all, all_store.clone()),
        ("SET with w=1", &|c| c.request.options.w = one, Ok(Path::Sloppy)),
        ("SET with n=1", &|c| c.scene.bucket.n = Some(1), single),
        ("SET that adds a sibling", &|c| c.scene.bucket.blind_write = BlindWrite::Sibling, Ok(Path::Sloppy)),
        ("SET with a context", &|c| c.request = put(Some(Bytes::new())), Ok(Path::Write)),
        ("SET with w=4", &|c| c.request.options.w = Some(QuorumSize::Count(4)), invalid),
        ("oversized SET", &|c| c.scene.limits.value_bytes_max = 4, too_large),
        ("DEL", &|c| c.request = del(), QUEUE),
        ("INCR", &|c| c.request = incr(), QUEUE),
        ("strict INCR", &|c| c.request = strict(incr()), STRICT),
        ("INCR with w=1", &|c| (c.request, c.request.options.w) = (incr(), one), QUEUE),
        ("INCR with w=all", &|c| (c.request, c.request.options.w) = (incr(), all), all_store),
    ];
    check(choose, rows);
}

#[test]
fn a_command_queues_on_the_first_primary_that_takes_it() {
    let (unreadable, unwritable) = (Err(no_primary(Kind::Read)), Err(no_primary(Kind::Write)));
    let isolate = |c: &mut Case, request| (c.request, c.scene.own, c.scene.down) = (request, 4, vec![1, 2, 3]);
    let rows: &[Row<Case, _>] = &[
        ("on another primary", &|c| c.scene.own = 2, forward(1)),
        ("the first is down", &|c| (c.scene.own, c.scene.down) = (2, vec![1]), QUEUE),
        ("the first is stopping", &|c| (c.scene.own, c.scene.drained) = (3, vec![1]), forward(2)),
        ("the first has declined", &|c| c.decline(set(), &[1]), forward(2)),
        ("links are coming up", &|c| (c.scene.is_starting, c.scene.down) = (true, vec![3]), Ok(Path::Wait(LINK_POLL))),
        ("links are up at the start", &|c| c.scene.is_starting = true, QUEUE),
        ("SET without a majority", &|c| c.scene.down = vec![2, 3], Ok(Path::Sloppy)),
        ("strict SET without a majority", &|c| (c.request, c.scene.down) = (strict(set()), vec![2, 3]), STRICT),
        ("INCR without a majority", &|c| (c.request, c.scene.down) = (incr(), vec![2, 3]), QUEUE),
        ("DEL without a primary", &|c| isolate(c, del()), Ok(Path::Sloppy)),
        ("INCR without a primary", &|c| isolate(c, incr()), unwritable),
        ("strict GET without a primary", &|c| isolate(c, strict(get())), unreadable),
        ("all have declined SET", &|c| c.decline(set(), &[1, 2, 3]), Ok(Path::Sloppy)),
        ("this node's refusal is reported", &|c| c.decline(incr(), &[1, 2, 3]), Err(refusal(1))),
        ("or else the last one", &|c| c.on(4).decline(incr(), &[1, 2, 3]), Err(refusal(3))),
    ];
    check(choose, rows);
}

#[test]
fn a_forwarded_command_stays_on_its_receiver() {
    let from = Source::ForwardedCommand;
    let rows: &[Row<Case, _>] = &[
        ("not the first primary", &|c| (c.source, c.scene.own) = (from(CURRENT), 2), QUEUE),
        ("no majority", &|c| (c.source, c.scene.down) = (from(CURRENT), vec![2, 3]), QUEUE),
        ("older ring", &|c| c.source = from(OLDER), QUEUE),
        ("newer ring", &|c| c.source = from(NEWER), Ok(Path::AwaitRing(NEWER))),
        ("newer ring without a lease", &|c| (c.source, c.scene.has_lease) = (from(NEWER), false), QUEUE),
        ("an earlier refusal", &|c| (c.source, c.declined) = (from(CURRENT), vec![(StoreId(1), MOVED)]), QUEUE),
    ];
    check(choose, rows);
}

#[test]
fn a_command_waits_for_a_write_with_an_unknown_outcome() {
    let (forwarded, soon, past) = (Source::ForwardedCommand(CURRENT), Some(NOW + 50), Some(NOW - 1));
    let rows: &[Row<Case, _>] = &[
        ("the limit is near", &|c| c.after = soon, Ok(Path::Wait(Duration::from_millis(50)))),
        ("the limit is far", &|c| c.after = Some(NOW + 1001), QUEUE),
        ("the limit has passed", &|c| c.after = past, QUEUE),
        ("the sender has waited", &|c| (c.source, c.after) = (forwarded, soon), QUEUE),
        ("GET", &|c| (c.request, c.after) = (get(), past), QUEUE),
        ("GET without a majority", &|c| (c.request, c.after, c.scene.down) = (get(), past, vec![2, 3]), Ok(Path::Read)),
    ];
    check(choose, rows);
}

#[test]
fn mergeable_commands_need_no_majority() {
    let sizes = |needed| QuorumSizes { n: 3, needed, primaries: 0, sloppy: true };
    let merging = |w, claims| {
        let merge = Some(MergeQuorums { read: sizes(2), write: sizes(w), claims });
        Ok(Path::Queue(Requirements { merge, ..MAJORITY }))
    };
    let expire = edit(Condition::Always, Change::Expire { lifetime: Lifetime::Unlimited });
    let isolate = |c: &mut Case, sloppy| {
        (c.request, c.scene.own, c.scene.down, c.scene.bucket.sloppy) = (incr(), 5, vec![1, 2, 3], sloppy);
    };
    let rows: &[Row<Case, _>] = &[
        ("INCR", &|c| c.request = incr(), merging(2, true)),
        ("EXPIRE", &|c| c.request = expire.clone(), merging(2, true)),
        ("mergeable program", &|c| c.run(ProgramKind::Mergeable), merging(2, true)),
        ("w=1", &|c| (c.request, c.scene.bucket.w) = (incr(), QuorumSize::One), merging(1, false)),
        ("no primary", &|c| isolate(c, true), forward(4)),
        ("no primary, not sloppy", &|c| isolate(c, false), Err(no_primary(Kind::Write))),
        ("other program", &|c| c.run(ProgramKind::Exclusive), QUEUE),
        ("conditional", &|c| c.request = edit(Condition::Present, Change::Add { number: 1 }), QUEUE),
        ("APPEND", &|c| c.request = edit(Condition::Always, Change::Append { bytes: Bytes::new() }), QUEUE),
        ("strict", &|c| c.request = strict(incr()), STRICT),
    ];
    for (description, change, expected) in rows {
        let mut case = Case::default();
        case.scene.bucket.collections = CollectionMode::Merge;
        change(&mut case);
        assert_eq!(choose(&case), *expected, "{description}");
    }
}

#[test]
fn in_an_atomic_bucket_a_mergeable_program_keeps_its_read_quorum() {
    let mut case = Case { request: incr(), ..Case::default() };
    case.scene.bucket.r = QuorumSize::All;
    assert_eq!(choose(&case), QUEUE);
    case.run(ProgramKind::Mergeable);
    assert_eq!(choose(&case), Ok(Path::Queue(Requirements { r: 3, ..MAJORITY })));
}

#[test]
fn a_slow_primary_orders_its_keys_only_if_no_other_will() {
    let mut case = Case::default();
    case.scene.mark_slow(1);
    assert_eq!(choose(&case), forward(2));
    case.decline(incr(), &[2, 3]);
    assert_eq!(choose(&case), QUEUE);
}
