//! Runs backups concurrently, and kills them at any step.

use std::cell::RefCell;
use std::collections::BTreeSet;

use futures_util::FutureExt;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::pruning::{ABANDONED_AFTER_MS, Retention};
use super::*;
use crate::manifest::{FORMAT, Layout, Part};
use crate::memory::MemoryStore;

const CLUSTER: ClusterId = ClusterId(0);

/// A run that breaks one rule of the protocol.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Mutant {
    NoConfirmation,
    IgnoresPins,
    ManifestFirst,
}

struct Model {
    place: Place,
    keep: usize,
    mutant: Option<Mutant>,
    committed: RefCell<BTreeSet<String>>,
}

fn finish<T>(future: impl Future<Output = Result<T, CliError>>) -> T {
    let mut future = Box::pin(future);
    std::iter::repeat_with(|| future.as_mut().now_or_never()).flatten().next().unwrap().unwrap()
}

impl Model {
    fn new(keep: usize, mutant: Option<Mutant>) -> Model {
        Model { place: MemoryStore::place(), keep, mutant, committed: RefCell::default() }
    }

    /// A full backup has 100 bytes. Distinct times keep the random part of a name from affecting the order.
    async fn back_up(&self, is_full: bool, changed_bytes: u64, now_s: u64) -> Result<Manifest, CliError> {
        let series = Series::list(&self.place).await?;
        let mut pending = series.begin(CLUSTER, is_full, 1000 * now_s).await?;
        if let (Some(Mutant::NoConfirmation), None, Some(base)) = (self.mutant, &pending.base, series.next_base())
            && !is_full
        {
            pending.directory.write(&format!("{PIN_PREFIX}{}", base.name), Bytes::new()).await?;
            pending.base = Some(base);
        }
        let bytes = if pending.base.is_some() { changed_bytes } else { 100 };
        let layout =
            Layout { encrypted: false, base: pending.base.clone(), parts: vec![Part { bytes, checksum: "".into() }] };
        let part = layout.part_name(0);
        let checksum = layout.checksum();
        let manifest = Manifest { format: FORMAT, partitions: 1, checksum, layout: Some(layout), ..Default::default() };
        if self.mutant == Some(Mutant::ManifestFirst) {
            pending.directory.write(MANIFEST, to_json(&manifest).into()).await?;
        }
        pending.directory.write(&part, vec![0; bytes as usize].into()).await?;
        pending.commit(&manifest).await?;
        self.committed.borrow_mut().insert(pending.name.clone());
        let mut series = Series::list(&self.place).await?;
        if self.mutant == Some(Mutant::IgnoresPins) {
            series.members.iter_mut().for_each(|member| member.files.retain(|name, _| !name.starts_with(PIN_PREFIX)));
        }
        series.prune(&pending.name, Retention { keep: self.keep, replicas_min: 1, losses: BTreeSet::new() }).await?;
        Ok(manifest)
    }

    /// No backup is damaged, and the newest ones that committed are complete.
    fn is_valid(&self) -> bool {
        let series = finish(Series::list(&self.place));
        let is_complete = |name: &String| series.complete().any(|(other, _)| other == name);
        series.members.iter().all(|member| matches!(member.state, State::Unfinished | State::Intact(_)))
            && self.committed.borrow().iter().rev().take(self.keep).all(is_complete)
    }
}

fn passes(seed: u64, mutant: Option<Mutant>) -> bool {
    let mut counter = 0u64;
    let mut random = |below: u64| {
        counter += 1;
        xxh3_64_with_seed(&counter.to_le_bytes(), seed) % below
    };
    let model = Model::new(1 + random(2) as usize, mutant);
    let mut runs = [None, None, None];
    for turn in 0..30 {
        let slot = &mut runs[random(3) as usize];
        for _ in 0..1 << random(6) {
            let run = slot.get_or_insert_with(|| Box::pin(model.back_up(random(2) == 0, 1, turn)));
            let has_ended = run.as_mut().now_or_never().map(Result::unwrap).is_some();
            if !model.is_valid() {
                return false;
            }
            if has_ended || random(100) == 0 {
                *slot = None;
                break;
            }
        }
    }
    let later_ms = 2 * ABANDONED_AFTER_MS;
    // The first pass keeps a base that another abandoned run has pinned.
    for _ in 0..2 {
        finish(finish(Series::list(&model.place)).delete_abandoned(CLUSTER, later_ms));
    }
    (0..model.keep).for_each(|_| _ = finish(model.back_up(true, 0, later_ms / 1000)));
    model.is_valid() && finish(member_names(&model.place)).len() == model.keep
}

#[test]
fn concurrent_and_killed_runs_damage_no_backup() {
    let seeds = std::env::var("KV_SIM_SEEDS").map_or(50, |seeds| seeds.parse().unwrap());
    assert_eq!((0..seeds).find(|seed| !passes(*seed, None)), None);
}

#[test]
fn each_mutant_is_caught() {
    for mutant in [Mutant::NoConfirmation, Mutant::IgnoresPins, Mutant::ManifestFirst] {
        assert!((0..200).any(|seed| !passes(seed, Some(mutant))), "{mutant:?}");
    }
}

#[test]
fn a_missing_manifest_alone_is_no_reason_to_delete_a_backup() {
    // Each case has the backup that loses its manifest, the cluster that cleans up, and the backups that remain.
    for (case, lost, cluster, remaining) in [
        ("the base of others", 0, CLUSTER, 3),
        ("of another cluster", 1, ClusterId(7), 3),
        ("the newest", 2, CLUSTER, 3),
        ("replaced", 1, CLUSTER, 2),
    ] {
        let model = Model::new(3, None);
        for is_full in [true, false, true] {
            finish(model.back_up(is_full, 1, 0));
        }
        let names = finish(member_names(&model.place));
        let directory = model.place.child(&names[lost]);
        finish(directory.write("metadata.json.gz", Bytes::new()));
        finish(directory.delete(MANIFEST));
        finish(finish(Series::list(&model.place)).delete_abandoned(cluster, 2 * ABANDONED_AFTER_MS));
        assert_eq!(finish(member_names(&model.place)).len(), remaining, "{case}");
    }
}

#[test]
fn growing_differences_lead_to_a_full_backup() {
    let model = Model::new(1, None);
    let stored = [0, 10, 20, 30, 45, 60, 5].map(|changed| finish(model.back_up(false, changed, 0)).stored_bytes());
    assert_eq!(stored, [100, 10, 20, 30, 45, 100, 5]);
}

#[test]
fn similar_names_are_not_taken_for_a_backups() {
    for name in ["objects", "objects-1.gz", "objects-000001", "metadata.json", "manifest.json.gz", "base-line"] {
        assert!(!is_own_file(name), "{name}");
    }
    for name in ["2026-12-30", "000001-20261230T183400Z-1a2b3c4d.old", "000001-20261230T183400Z-1a2b3c4d-copy"] {
        assert_eq!(parse_name(name), None);
    }
}
