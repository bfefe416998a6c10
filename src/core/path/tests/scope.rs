//! Stores 1, 3 and 5 are in one zone, and 2 and 4 in another.

use super::*;
use crate::bucket::QuorumSize;
use crate::path::{RoutedRequest, fits_zone, zone_misses_updates, zone_route};
use crate::ring::Member;

fn local_route(scene: &Scene) -> Option<Route> {
    let in_zone = |member: &Member| Member { zone: (member.store.0 % 2).to_string(), ..member.clone() };
    let ring = Ring::new(CURRENT, 1, 3, ring().members().iter().map(in_zone).collect()).unwrap();
    zone_route(&ring, &scene.route, scene.bucket.n.unwrap_or(u8::MAX), scene.store())
}

#[test]
fn a_zone_route_has_local_primaries_and_prefers_local_fallbacks() {
    let lists = |lists: [&[u128]; 3]| Some(lists.map(stores));
    check::<Scene, _>(
        |scene: &Scene| local_route(scene).map(|route| [route.owners, route.others, route.strangers]),
        &[
            ("on a primary", &|_| {}, lists([&[1, 3], &[], &[5, 2, 4]])),
            ("on a fallback", &|s| s.own = 4, lists([&[2], &[], &[4, 1, 3, 5]])),
            ("a bucket with fewer replicas", &|s| s.bucket.n = Some(2), lists([&[1], &[], &[3, 5, 2, 4]])),
            ("none of them here", &|s| (s.own, s.bucket.n) = (2, Some(1)), None),
            ("the partition leaves the zone", &|s| (s.own, s.route.others) = (2, stores(&[1, 5, 3])), None),
        ],
    );
}

#[test]
fn only_requests_without_exclusivity_fit_a_zone() {
    let fits = |(scene, request): &(Scene, Option<Request>)| {
        let (request, source) = (&request.clone().unwrap_or_else(set), Source::Command);
        let routed = RoutedRequest { request, source, program: None, after: None, declined: &[], is_zonal: false };
        fits_zone(scene, &scene.bucket, [&scene.route, &local_route(scene).unwrap()], routed)
    };
    let merging = |(scene, request): &mut (Scene, Option<Request>), edit| {
        (scene.bucket.collections, *request) = (crate::bucket::CollectionMode::Merge, Some(edit));
    };
    check::<(Scene, Option<Request>), _>(
        fits,
        &[
            ("SET", &|_| {}, true),
            ("DEL", &|(_, request)| *request = Some(del()), true),
            ("a strict read", &|(_, request)| *request = Some(strict(get())), false),
            ("an atomic increment", &|(_, request)| *request = Some(incr()), false),
            ("a mergeable one", &|case| merging(case, incr()), true),
            ("a conditional write", &|case| merging(case, edit(Condition::Present, Change::Delete)), false),
            ("W exceeds the zone's primaries", &|(s, _)| s.bucket.w = QuorumSize::Count(3), false),
            ("a fallback replaces a primary", &|(s, _)| s.down = vec![3], true),
            ("fallbacks are forbidden", &|(s, _)| (s.down, s.bucket.sloppy) = (vec![3], false), false),
            ("only another zone has the key", &|(s, _)| s.down = vec![1, 3], false),
            ("no zone has it", &|(s, _)| s.down = vec![1, 2, 3], true),
            ("the quorum needs a slow primary", &|(s, _)| s.mark_slow(3), false),
            (
                "a smaller one does not",
                &|(s, _)| {
                    s.mark_slow(3);
                    s.bucket.w = QuorumSize::Count(1)
                },
                true,
            ),
            (
                "so does that of the cluster",
                &|(s, _)| {
                    s.mark_slow(3);
                    s.down = vec![2]
                },
                true,
            ),
            ("the slow primary is in another zone", &|(s, _)| s.mark_slow(2), true),
        ],
    );
}

#[test]
fn a_zone_misses_the_updates_of_a_distant_primary_with_a_bad_link_to_it() {
    let misses = |scene: &Scene| zone_misses_updates(scene, &ring(), &scene.route.owners, &local_route(scene).unwrap());
    let mark = |scene: &mut Scene, links: &[[u32; 2]]| {
        scene.own = 4;
        for &[from, to] in links {
            let bad_links = [NodeId(to)].into();
            scene.ranking.set(StoreId(from.into()), &Impairment { bad_links, ..Impairment::default() });
        }
    };
    let mark_all = |scene: &mut Scene| mark(scene, &[[1, 2], [2, 1], [3, 2]]);
    check::<Scene, _>(
        misses,
        &[
            ("no bad links", &|s| mark(s, &[]), false),
            ("a third primary takes over", &|s| mark(s, &[[1, 2], [2, 1]]), false),
            ("every primary has a bad link", &mark_all, true),
            ("the bad links are outside the zone", &|s| mark(s, &[[1, 3], [2, 3], [3, 1]]), false),
        ],
    );
}
