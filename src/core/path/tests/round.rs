use std::time::Duration;

use super::super::round::CLAIM_LIFETIME;
use super::super::{Batch, BatchEntry, BatchQuorum, CachedClaim, MergeQuorums, Requirements, RoundPath, Source};
use super::{
    CURRENT, MAJORITY, MOVED, NOW, OLDER, Row, Scene, check, del, edit, get, incr, no_primary, ring, set, stores,
};
use crate::bucket::QuorumSize;
use crate::id::{Epoch, NodeId, StoreId};
use crate::impairment::{Connectivity, Impairment};
use crate::quorum::size::QuorumSizes;
use crate::request::{Change, Condition, Failure, Kind, Request};
use crate::version::Timestamp;

const CACHED: CachedClaim =
    CachedClaim { epoch: CURRENT, age: Duration::ZERO, is_undisturbed: true, has_local_version: false };

/// By default, two `SET`s.
struct Case {
    scene: Scene,
    requests: Vec<Request>,
    source: Source,
    routed_at: Epoch,
    needs: Requirements,
    after: Option<Timestamp>,
    until: Option<Timestamp>,
    changes_hold: bool,
    is_retry: bool,
    bucket_merges: bool,
    cached: Option<CachedClaim>,
}

impl Default for Case {
    fn default() -> Case {
        Case {
            scene: Scene::default(),
            requests: vec![set(), set()],
            source: Source::Command,
            routed_at: CURRENT,
            needs: MAJORITY,
            after: None,
            until: None,
            changes_hold: false,
            is_retry: false,
            bucket_merges: false,
            cached: None,
        }
    }
}

impl Case {
    /// An `INCR` after a round that has retained its claim.
    fn cached(&mut self, claim: CachedClaim) -> &mut Case {
        (self.requests, self.cached) = (vec![incr()], Some(claim));
        self
    }

    /// An `INCR` in a bucket that merges.
    fn mergeable(&mut self, claims: bool) -> &mut Case {
        (self.requests, self.bucket_merges, self.needs) = (vec![incr()], true, mergeable(claims));
        self
    }
}

fn mergeable(claims: bool) -> Requirements {
    let sizes = QuorumSizes { n: 3, needed: 2, primaries: 0, sloppy: true };
    Requirements { merge: Some(MergeQuorums { read: sizes, write: sizes, claims }), ..MAJORITY }
}

fn choose(case: &Case) -> RoundPath {
    let Case { source, routed_at, needs, after, until, changes_hold, is_retry, bucket_merges, cached, .. } = *case;
    let entries = case.requests.iter().map(|request| BatchEntry { request, source, routed_at });
    let route = &case.scene.route;
    let batch = Batch { entries, route, needs, after, until, changes_hold, is_retry, bucket_merges, cached };
    RoundPath::choose(&case.scene, case.scene.has_lease, &ring(), &batch)
}

#[test]
fn only_sets_on_an_unrivaled_primary_are_a_plain_write() {
    let rows: &[Row<Case, _>] = &[
        ("SETs", &|_| {}, RoundPath::PlainWrite),
        ("after an INCR", &|c| c.cached = Some(CACHED), RoundPath::PlainWrite),
        ("within the time limit", &|c| c.until = Some(NOW), RoundPath::PlainWrite),
        ("a retry", &|c| c.is_retry = true, RoundPath::PlainWrite),
        ("past the time limit", &|c| c.until = Some(NOW - 1), RoundPath::Claim),
        ("a retry with a time limit", &|c| (c.is_retry, c.until) = (true, Some(NOW)), RoundPath::Claim),
        ("after an unknown outcome", &|c| c.after = Some(NOW), RoundPath::Claim),
        ("with a DEL", &|c| c.requests.push(del()), RoundPath::Claim),
        ("with an INCR", &|c| c.requests.push(incr()), RoundPath::Claim),
        ("different options", &|c| c.requests[1].options.pw = Some(QuorumSize::One), RoundPath::Claim),
        ("strict", &|c| c.needs.is_strict = true, RoundPath::Claim),
        ("on the second primary", &|c| c.scene.own = 2, RoundPath::Claim),
        ("during a rebalance", &|c| c.scene.route.others = stores(&[1, 2, 4]), RoundPath::Claim),
        ("after a link has changed", &|c| c.scene.are_links_stable = false, RoundPath::Claim),
    ];
    check(choose, rows);
}

#[test]
fn a_round_continues_from_a_retained_claim_while_nothing_can_have_replaced_its_value() {
    let watched = edit(Condition::Unchanged { since: None }, Change::Delete);
    let with_version = CachedClaim { has_local_version: true, ..CACHED };
    let unreliable = Impairment { connectivity: Connectivity::Unreliable, ..Impairment::default() };
    let rows: &[Row<Case, _>] = &[
        ("INCR", &|c| _ = c.cached(CACHED), RoundPath::Cached),
        ("forwarded", &|c| c.cached(CACHED).source = Source::ForwardedCommand(CURRENT), RoundPath::Cached),
        ("with a GET", &|c| c.cached(CACHED).requests.push(get()), RoundPath::Cached),
        ("mergeable", &|c| _ = c.cached(with_version).mergeable(true), RoundPath::Cached),
        ("mergeable, no local version", &|c| _ = c.cached(CACHED).mergeable(true), RoundPath::Claim),
        ("nothing retained", &|c| c.requests = vec![incr()], RoundPath::Claim),
        ("with a SET", &|c| c.cached(CACHED).requests.push(set()), RoundPath::Claim),
        ("with a WATCH", &|c| c.cached(CACHED).requests.push(watched.clone()), RoundPath::Claim),
        ("an edit of another API", &|c| c.cached(CACHED).source = Source::Client, RoundPath::Claim),
        ("after an unknown outcome", &|c| c.cached(CACHED).after = Some(NOW), RoundPath::Claim),
        ("r=all", &|c| c.cached(CACHED).needs.r = 3, RoundPath::Claim),
        ("a fallback is unreachable", &|c| c.cached(CACHED).scene.down = vec![5], RoundPath::Claim),
        ("a one-way link", &|c| c.cached(CACHED).scene.ranking.set(StoreId(5), &unreliable), RoundPath::Claim),
        ("older epoch", &|c| _ = c.cached(CachedClaim { epoch: OLDER, ..CACHED }), RoundPath::Claim),
        ("expired", &|c| _ = c.cached(CachedClaim { age: CLAIM_LIFETIME, ..CACHED }), RoundPath::Claim),
        ("disturbed", &|c| _ = c.cached(CachedClaim { is_undisturbed: false, ..CACHED }), RoundPath::Claim),
    ];
    check(choose, rows);
}

#[test]
fn only_mergeable_commands_run_without_a_claim() {
    use RoundPath::{ChangeHold, Claim, Decline, Unclaimed};
    let stale = |kind| Failure::RingMayBeStale { kind, node: NodeId(1), applied: false };
    let on_fallback = |c: &mut Case, epoch| (c.mergeable(true).scene.own, c.routed_at) = (4, epoch);
    let rows: &[Row<Case, _>] = &[
        ("not a primary", &|c| c.scene.own = 4, Decline(MOVED)),
        ("no lease", &|c| c.scene.has_lease = false, Decline(stale(Kind::Write))),
        ("GET, no lease", &|c| (c.requests, c.scene.has_lease) = (vec![get()], false), Decline(stale(Kind::Read))),
        ("a hold", &|c| c.changes_hold = true, ChangeHold),
        ("a hold, no lease", &|c| (c.changes_hold, c.scene.has_lease) = (true, false), Decline(stale(Kind::Write))),
        ("mergeable", &|c| _ = c.mergeable(true), Claim),
        ("mergeable, w=1", &|c| _ = c.mergeable(false), Unclaimed(None)),
        ("mergeable, no lease", &|c| c.mergeable(true).scene.has_lease = false, Unclaimed(Some(stale(Kind::Write)))),
        ("mergeable, on a fallback", &|c| on_fallback(c, CURRENT), Unclaimed(Some(no_primary(Kind::Write)))),
        ("mergeable, on a former primary", &|c| on_fallback(c, OLDER), Decline(MOVED)),
    ];
    check(choose, rows);
}

#[test]
fn a_batch_has_the_weakest_quorum_that_all_its_requests_accept() {
    let (options, strict) = (&set().options, Requirements { is_strict: true, ..MAJORITY });
    for (needs, requests, expected) in [
        (MAJORITY, vec![set(), del()], BatchQuorum::Sloppy(options)),
        (strict, vec![set(), del()], BatchQuorum::Primaries),
        (MAJORITY, vec![set(), incr()], BatchQuorum::Primaries),
        (MAJORITY, vec![incr(), set()], BatchQuorum::Primaries),
        (mergeable(true), vec![incr()], BatchQuorum::Mergeable(options)),
        (mergeable(true), vec![], BatchQuorum::Primaries),
    ] {
        assert_eq!(BatchQuorum::of(needs, requests.iter()), expected, "{requests:?}");
    }
}

#[test]
fn a_slow_primary_declines_a_contended_round() {
    let mut case = Case { requests: vec![incr()], ..Case::default() };
    case.scene.mark_slow(1);
    assert_eq!(choose(&case), RoundPath::Claim);
    case.is_retry = true;
    assert!(matches!(choose(&case), RoundPath::Decline(reason) if reason.may_succeed_elsewhere()));
}
