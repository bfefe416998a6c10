//! Finds the last `FLUSHDB` or `FLUSHALL` that has deleted keys, and the state before it.
//!
//! The parts of a command name it in the logs of their shards. Within a shard, the log orders the commands. Between
//! shards only their times do, so two commands that are closer than clocks may differ are refused.

use std::collections::BTreeSet;

use kv_backup::gap::{Gap, Scope};
use kv_cli_runtime::CliError;
use kv_core::bucket::Buckets;
use kv_transactions::history::pages::{FlushOrigin, flush_origins};
use kv_transactions::state::SKEW_MS_MAX;
use kv_wire::history::Flush;

use crate::era::Era;
use crate::format::Segment;
use crate::index::Chain;
use crate::plan::{Plan, Planner};
use crate::replay::{Damaged, Target};
use crate::time::format_ms;

/// How far apart the parts of a command are looked for. A failover and a retry can come between them.
const PARTS_APART_MS_MAX: u64 = 300_000;

/// A flush in one shard, or in an ordinary bucket.
struct Part<'a> {
    bucket: &'a str,
    /// `None` in an ordinary bucket, whose flush has only a time.
    chain: Option<&'a Chain>,
    flush: Flush,
    origin: FlushOrigin,
}

impl Part<'_> {
    fn group(&self) -> Option<u64> {
        self.chain.map(|chain| chain.manifest.start.group)
    }

    /// Whether both are in one log, and this one comes first.
    fn precedes(&self, other: &Part) -> bool {
        self.group().is_some() && self.group() == other.group() && self.flush.namespace < other.flush.namespace
    }

    fn has_command_of(&self, other: &Part) -> bool {
        let is_same_flush = self.bucket == other.bucket && self.flush.namespace == other.flush.namespace;
        match (&self.origin, &other.origin) {
            (FlushOrigin::Command(own), FlushOrigin::Command(other)) => own.id == other.id,
            // Two chains of a shard can have the same flush.
            (FlushOrigin::Alone, FlushOrigin::Alone) => is_same_flush && self.group() == other.group(),
            // The shards of a bucket count their flushes alike, unless one has reached only some of them.
            (FlushOrigin::Unknown, FlushOrigin::Unknown) => {
                is_same_flush && self.flush.time_ms.abs_diff(other.flush.time_ms) <= SKEW_MS_MAX
            }
            _ => false,
        }
    }
}

/// The flushes around the last one with keys.
struct Found<'a> {
    parts: Vec<Part<'a>>,
    /// Whether the era has earlier ones.
    has_unread: bool,
}

impl<'a> Found<'a> {
    fn with_keys_until(&self, until_ms: u64) -> impl Iterator<Item = &Part<'a>> {
        self.parts.iter().filter(move |part| part.flush.had_keys && part.flush.time_ms <= until_ms)
    }

    fn last(&self, until_ms: u64) -> Option<&Part<'a>> {
        self.with_keys_until(until_ms).max_by_key(|part| (part.flush.time_ms, part.flush.namespace))
    }

    fn command_of(&self, part: &Part) -> Vec<&Part<'a>> {
        self.parts.iter().filter(|other| other.has_command_of(part)).collect()
    }

    /// Adds the commands that precede it in one shard and follow it in another. They have emptied the buckets
    /// together, as when a Cluster client sends `FLUSHALL` to all primaries at once.
    fn with_concurrent(&self, last: &Part) -> Vec<&Part<'a>> {
        let own = self.command_of(last);
        let mut all = own.clone();
        let is_near = |other: &&Part| other.flush.time_ms + SKEW_MS_MAX >= last.flush.time_ms;
        for other in self.with_keys_until(last.flush.time_ms).filter(is_near) {
            let parts = self.command_of(other);
            if any_precedes(&parts, &own) && any_precedes(&own, &parts) {
                all.extend(parts);
            }
        }
        all
    }
}

fn any_precedes(first: &[&Part], second: &[&Part]) -> bool {
    first.iter().any(|part| second.iter().any(|other| part.precedes(other)))
}

impl<'a> Planner<'a> {
    /// For the last flush until `at_ms`.
    pub async fn before_flush(&self) -> Result<Result<Plan<'a>, Damaged>, CliError> {
        let era = self.choose_era()?;
        let found = match self.find_flushes(era).await? {
            Ok(found) => found,
            Err(damaged) => return Ok(Err(damaged)),
        };
        let Some(last) = found.last(self.until_ms()) else {
            let window = era.window(self.bucket);
            let until = window.latest().map(|latest_ms| format_ms(latest_ms.min(self.until_ms())));
            let until = until.map_or(String::new(), |time| format!(" until {time}"));
            let since = self.since_set_back(era);
            let has_gap = window.periods().len() > 1;
            let gap = if has_gap { ", unless it is in a gap that `kv-cli backups` shows" } else { "" };
            let advice = self.stopped_advice(era);
            let reason = format!("the archive has no flush that deleted a key{until}{since}{gap}; use --at{advice}");
            return Err(self.place.error(reason));
        };
        self.check_no_hidden_flush(era, last.flush.time_ms)?;
        self.check_order(era, &found, last)?;
        self.plan_command(era, &found, last).map(Ok)
    }

    fn until_ms(&self) -> u64 {
        self.at_ms.unwrap_or(u64::MAX)
    }

    async fn find_flushes(&self, era: &'a Era) -> Result<Result<Found<'a>, Damaged>, CliError> {
        let chains = era.index.chains.iter().filter(|chain| self.includes(&chain.manifest.shard.bucket));
        let mut files =
            Vec::from_iter(chains.flat_map(|chain| chain.with_flushes.iter().map(move |file| (chain, file))));
        files.sort_by_key(|(_, file)| file.end_ms);
        let mut found = Found { parts: self.ordinary_flushes(era), has_unread: false };
        while let Some((chain, file)) = files.pop() {
            if found.last(self.until_ms()).is_some_and(|last| file.end_ms + PARTS_APART_MS_MAX < last.flush.time_ms) {
                found.has_unread = true;
                break;
            }
            let segment: Option<Segment> = era.root.child(&chain.name).read_packed(&file.name).await?;
            let origins = segment.as_ref().and_then(|segment| flush_origins(&segment.pages, &segment.flushes).ok());
            let Some((segment, origins)) = segment.zip(origins) else { return Ok(Err(Damaged(file.name.clone()))) };
            for (flush, origin) in segment.flushes.into_iter().zip(origins) {
                found.parts.push(Part { bucket: &chain.manifest.shard.bucket, chain: Some(chain), flush, origin });
            }
        }
        Ok(Ok(found))
    }

    /// Each counts at the first catalog that has it, whose time is of the right era.
    fn ordinary_flushes(&self, era: &'a Era) -> Vec<Part<'a>> {
        let mut seen = BTreeSet::new();
        let mut parts = vec![];
        for other in self.eras.iter().filter(|other| other.number <= era.number) {
            for catalog in other.index.catalogs.values() {
                let Some(flush) = &catalog.ordinary_flush else { continue };
                let time_ms = flush.time_ms.min(catalog.taken_ms + SKEW_MS_MAX);
                for bucket in flush.command.buckets.iter().filter(|bucket| self.includes(bucket)) {
                    if seen.insert((flush.command.id, bucket)) && other.number == era.number {
                        let origin = FlushOrigin::Command(flush.command.clone());
                        let flush = Flush { batch: 0, time_ms, namespace: 0, had_keys: true };
                        parts.push(Part { bucket, chain: None, flush, origin });
                    }
                }
            }
        }
        parts
    }

    /// The flush that the operator means may be one that the archive lacks.
    fn check_no_hidden_flush(&self, era: &Era, flush_ms: u64) -> Result<(), CliError> {
        let refusal = |reason: String| {
            let arguments = self.arguments(era, flush_ms);
            self.place
                .error(format!("{reason}, so it may lack a later flush. To undo the one that it has, add {arguments}"))
        };
        let window = era.window(self.bucket);
        let mut covered_ms = flush_ms + 1;
        for period in window.periods() {
            if covered_ms < period.start.min(self.until_ms().saturating_add(1)) {
                let [from, until] = [covered_ms, period.start].map(format_ms);
                return Err(refusal(format!("the archive has a gap from {from} to {until}")));
            }
            covered_ms = covered_ms.max(period.end);
        }
        if covered_ms <= self.until_ms() && !era.index.damage.is_empty() {
            return Err(refusal("the archive is damaged".into()));
        }
        let needed_ms = match era.number == self.last_era().number {
            true => self.until_ms().min(self.present_ms.unwrap_or(u64::MAX)),
            false => self.at_ms.unwrap_or(0),
        };
        if covered_ms <= needed_ms {
            let end = format_ms(covered_ms - 1);
            return Err(refusal(format!("the archive ends at {end}, until an archiver has caught up")));
        }
        Ok(())
    }

    /// Refuses if another command may be the last one, or another flush may be part of it.
    fn check_order(&self, era: &Era, found: &Found, last: &Part) -> Result<(), CliError> {
        let own = found.with_concurrent(last);
        let last_ms = last.flush.time_ms;
        for other in found.with_keys_until(self.until_ms()) {
            if own.iter().any(|part| part.has_command_of(other)) {
                continue;
            }
            let other_ms = other.flush.time_ms;
            let is_unmarked = other.origin == FlushOrigin::Unknown || last.origin == FlushOrigin::Unknown;
            let parts = found.command_of(other);
            let is_earlier = any_precedes(&parts, &own);
            let is_later = any_precedes(&own, &parts);
            // The exact time of a flush selects it.
            let is_close = other_ms == last_ms || other_ms + SKEW_MS_MAX >= last_ms && self.at_ms != Some(last_ms);
            let doubt = if is_unmarked && other.bucket != last.bucket && other_ms + PARTS_APART_MS_MAX >= last_ms {
                "release 0.1.7 did not record whether these flushes were one command"
            } else if is_later && self.at_ms != Some(last_ms) || is_close && !is_earlier && other.bucket != last.bucket
            {
                "the nodes' clocks cannot tell which of these flushes was the last"
            } else {
                continue;
            };
            let describe =
                |part: &Part| format!("--bucket {} {}", part.bucket, self.arguments(era, part.flush.time_ms));
            let [first, second] = [other, last].map(describe);
            return Err(self.place.error(format!("{doubt}. Undo each by adding its options:\n  {first}\n  {second}")));
        }
        Ok(())
    }

    fn plan_command(&self, era: &'a Era, found: &Found<'a>, last: &Part<'a>) -> Result<Plan<'a>, CliError> {
        let parts = found.with_concurrent(last);
        let first_ms = parts.iter().map(|part| part.flush.time_ms).fold(last.flush.time_ms, u64::min);
        let has_earlier = found.has_unread || found.with_keys_until(first_ms.saturating_sub(1)).next().is_some();
        let earlier = format!("to undo an earlier flush instead, add {}", self.arguments(era, first_ms - 1));
        if parts.iter().all(|part| part.chain.is_none()) {
            return Err(self.place.error(format!(
                "the last flush, at {}, emptied bucket {bucket}, which is not transactional and only in the backups. \
                 Restore it with --bucket {bucket} and without --before-flush{}",
                format_ms(last.flush.time_ms),
                if has_earlier { format!("; {earlier}") } else { String::new() },
                bucket = last.bucket
            )));
        }

        let mut buckets = BTreeSet::from([last.bucket]);
        for part in &parts {
            if let FlushOrigin::Command(command) = &part.origin {
                buckets.extend(command.buckets.iter().map(String::as_str).filter(|bucket| self.includes(bucket)));
            }
        }
        let mut plan = Plan::new(era, last.flush.time_ms, Some(BTreeSet::new()));
        for bucket in buckets {
            self.plan_bucket(&mut plan, bucket, &parts)?;
        }
        plan.may_be_flushall =
            self.bucket.is_none() && last.origin == FlushOrigin::Unknown && has_all(era, found, last);
        if has_earlier {
            plan.notes.push(earlier);
        }
        Ok(plan)
    }

    fn plan_bucket(&self, plan: &mut Plan<'a>, bucket: &str, parts: &[&Part<'a>]) -> Result<(), CliError> {
        let index = &plan.era.index;
        let in_bucket = Vec::from_iter(parts.iter().filter(|part| part.bucket == bucket && part.chain.is_some()));
        let mut shards = vec![];
        let mut lacking = None;
        if let Some(time_ms) = in_bucket.iter().map(|part| part.flush.time_ms).max() {
            let time = format_ms(time_ms);
            // A chain can end with the flush. The moment before it is covered then.
            let Some(chains) = index.chains_at(bucket, time_ms).or_else(|| index.chains_at(bucket, time_ms - 1)) else {
                let nearest = index.window_of(bucket).describe_nearest(time_ms);
                let reason =
                    format!("the flush of bucket {bucket} at {time} is outside its recovery window. {nearest}");
                return Err(self.place.error(reason));
            };
            for chain in chains {
                let in_shard = in_bucket.iter().filter(|part| part.group() == Some(chain.manifest.start.group));
                match in_shard.min_by_key(|part| part.flush.namespace) {
                    Some(Part { chain: Some(chain), flush, .. }) => shards.push((*chain, Target::BeforeFlush(*flush))),
                    _ => {
                        shards.push((chain, Target::Time(time_ms.min(chain.end_ms - 1))));
                        lacking = Some(format!("the archive lacks the flush of slots {}", chain.manifest.shard.slots));
                    }
                }
            }
            if lacking.is_none() && in_bucket.iter().all(|part| !part.flush.had_keys) {
                return Ok(());
            }
            plan.notes.push(format!("reading bucket {bucket} as it was before the flush of {time}"));
        } else if index.catalog_at(plan.time_ms).is_some_and(|it| it.transactional_buckets().any(|it| it == bucket)) {
            lacking = Some("the archive lacks its part of the FLUSHALL, which may have failed there".into());
        } else {
            lacking = Some(ONLY_IN_BACKUPS.into());
        }
        plan.shards.extend(shards);
        plan.gaps.extend(lacking.map(|reason| Gap { scope: Scope::Bucket { bucket: bucket.into() }, reason }));
        plan.buckets.get_or_insert_default().insert(bucket.into());
        Ok(())
    }
}

pub const ONLY_IN_BACKUPS: &str =
    "it is not transactional; after a FLUSHALL, restore it with --bucket and without --before-flush";

/// Whether each transactional database has a flush near `last`, as after a `FLUSHALL`.
fn has_all(era: &Era, found: &Found, last: &Part) -> bool {
    let Some(catalog) = era.index.catalog_at(last.flush.time_ms) else { return true };
    let buckets = Buckets::resolve(catalog.manifest.buckets.clone());
    let mut databases = catalog.transactional_buckets().filter(|name| buckets.database_of(name.as_bytes()).is_some());
    databases.all(|name| found.parts.iter().any(|part| part.bucket == name))
}

#[cfg(test)]
mod tests {
    use kv_core::shard::SlotRange;
    use kv_wire::history::{FlushCommand, Position};

    use super::*;
    use crate::format::{ChainManifest, ShardName};

    #[test]
    fn only_interleaved_commands_count_as_one() {
        let chains = [1, 2].map(|group| {
            let shard = ShardName { bucket: "db0".into(), slots: SlotRange::ALL, shards: 2 };
            let start = Position { group, ..Position::default() };
            Chain::new(String::new(), ChainManifest { shard, start, base: vec![], is_encrypted: false })
        });
        let undone = |logs: [[u64; 2]; 2]| {
            let mut found = Found { parts: vec![], has_unread: false };
            for (chain, log) in chains.iter().zip(logs) {
                for (namespace, id) in (0..).zip(log) {
                    let flush = Flush { batch: namespace, time_ms: 100 + namespace, namespace, had_keys: true };
                    let origin = FlushOrigin::Command(FlushCommand { id, buckets: vec![] });
                    found.parts.push(Part { bucket: "db0", chain: Some(chain), flush, origin });
                }
            }
            let parts = found.with_concurrent(found.last(u64::MAX).unwrap());
            BTreeSet::from_iter(parts.iter().map(|part| (part.group(), part.flush.namespace))).len()
        };
        assert_eq!(undone([[7, 8], [7, 8]]), 2);
        assert_eq!(undone([[7, 8], [8, 7]]), 4);
    }
}
