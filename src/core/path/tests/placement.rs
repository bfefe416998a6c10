use super::super::{Placement, Source, WriteMode};
use super::{CURRENT, MOVED, NEWER, NOW, OLDER, Row, Scene, check, stores};
use crate::quorum::size::QuorumSizes;
use crate::request::Failure;

const LOCAL: Result<Placement, Failure> = Ok(Placement::Local);

/// By default, a client's sloppy write.
struct Case {
    scene: Scene,
    source: Source,
    mode: WriteMode,
    sloppy: bool,
}

impl Default for Case {
    fn default() -> Case {
        Case { scene: Scene::default(), source: Source::Client, mode: WriteMode::Ordinary, sloppy: true }
    }
}

impl Case {
    fn without_primaries(&mut self, own: u128) -> &mut Case {
        (self.scene.own, self.scene.down) = (own, vec![1, 2, 3]);
        self
    }
}

fn choose(case: &Case) -> Result<Placement, Failure> {
    let sizes = QuorumSizes { n: 3, needed: 2, primaries: 0, sloppy: case.sloppy };
    Placement::choose(&case.scene, &case.scene.route, sizes, case.source, &case.mode)
}

#[test]
fn a_new_write_goes_to_a_store_that_can_keep_it() {
    let remote = |targets| Ok(Placement::Remote(stores(targets)));
    let rows: &[Row<Case, _>] = &[
        ("on a primary", &|c| c.scene.own = 3, LOCAL),
        ("on a fallback", &|c| c.scene.own = 4, remote(&[3, 2, 1])),
        ("a sloppy command", &|c| (c.source, c.scene.own) = (Source::SloppyCommand, 4), remote(&[3, 2, 1])),
        ("down or stopping", &|c| (c.scene.own, c.scene.down, c.scene.drained) = (4, vec![1], vec![3]), remote(&[2])),
        ("a full primary", &|c| c.scene.accepts_writes = false, remote(&[3, 2])),
        ("the last primary is full", &|c| (c.scene.accepts_writes, c.scene.down) = (false, vec![2, 3]), LOCAL),
        ("a fallback stands in", &|c| _ = c.without_primaries(5), LOCAL),
        ("a full fallback", &|c| c.without_primaries(4).scene.accepts_writes = false, remote(&[5])),
        ("not a fallback", &|c| _ = c.without_primaries(6), remote(&[4, 5])),
        ("new primaries lead", &|c| c.without_primaries(6).scene.route.others = stores(&[7]), remote(&[7, 4, 5])),
        ("not sloppy", &|c| c.without_primaries(6).sloppy = false, LOCAL),
    ];
    check(choose, rows);
}

#[test]
fn an_assigned_write_is_never_forwarded() {
    for source in [Source::Forwarded, Source::Round, Source::Repeat] {
        let rows: &[Row<Case, _>] = &[
            ("a full primary", &|c| (c.source, c.scene.accepts_writes) = (source(CURRENT), false), LOCAL),
            ("a primary, older ring", &|c| c.source = source(OLDER), LOCAL),
            ("a primary, newer ring", &|c| c.source = source(NEWER), LOCAL),
            ("a fallback", &|c| (c.source, c.scene.own) = (source(CURRENT), 4), LOCAL),
            ("older ring", &|c| (c.source, c.scene.own) = (source(OLDER), 4), Err(MOVED)),
            ("newer ring", &|c| (c.source, c.scene.own) = (source(NEWER), 4), Ok(Placement::AwaitRing(NEWER))),
            ("no lease", &|c| (c.source, c.scene.own, c.scene.has_lease) = (source(NEWER), 4, false), LOCAL),
        ];
        check(choose, rows);
    }
}

#[test]
fn a_claim_ends_with_its_epoch() {
    let claimed = |c: &mut Case, epoch| (c.source, c.mode) = (Source::Round(epoch), WriteMode::Claimed(NOW));
    check(choose, &[("same", &|c| claimed(c, CURRENT), LOCAL), ("older", &|c| claimed(c, OLDER), Err(MOVED))]);
}
