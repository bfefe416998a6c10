//! Decides what a recovery replays, or refuses it if the archive cannot tell which state is meant.

use std::collections::BTreeSet;

use kv_backup::gap::Gap;
use kv_backup::place::Place;
use kv_cli_runtime::CliError;
use kv_core::database::DatabaseZero;
use kv_core::mutant;

use crate::era::Era;
use crate::index::Chain;
use crate::ordinary::had_no_ordinary_keys;
use crate::replay::Target;
use crate::time::format_ms;

pub struct Planner<'a> {
    pub place: &'a Place,
    /// Not empty.
    pub eras: &'a [Era],
    /// The one that the operator has chosen.
    pub era: Option<u32>,
    /// `None` for all.
    pub bucket: Option<&'a str>,
    /// `None` for the end of the log.
    pub at_ms: Option<u64>,
    /// A time of the last era that follows all writes so far, if one is known.
    pub present_ms: Option<u64>,
}

pub struct Plan<'a> {
    pub era: &'a Era,
    pub time_ms: u64,
    pub shards: Vec<(&'a Chain, Target)>,
    pub gaps: Vec<Gap>,
    /// The only buckets that it describes. `None` for all.
    pub buckets: Option<BTreeSet<String>>,
    /// The flush does not record its command, which may have emptied ordinary databases too.
    pub may_be_flushall: bool,
    pub notes: Vec<String>,
}

impl<'a> Plan<'a> {
    pub(crate) fn new(era: &'a Era, time_ms: u64, buckets: Option<BTreeSet<String>>) -> Plan<'a> {
        Plan { era, time_ms, shards: vec![], gaps: vec![], buckets, may_be_flushall: false, notes: vec![] }
    }
}

impl<'a> Planner<'a> {
    pub fn at_time(&self) -> Result<Plan<'a>, CliError> {
        let era = self.choose_era()?;
        let window = era.window(self.bucket);
        let time_ms = match (self.at_ms, window.latest()) {
            (Some(time_ms), _) => time_ms,
            (None, None) => {
                let reason = format!("the recovery window is empty{}; see `kv-cli backups`", self.since_set_back(era));
                return Err(self.place.error(reason));
            }
            (None, Some(latest_ms)) if era.index.damage.is_empty() => latest_ms,
            (None, Some(latest_ms)) => {
                return Err(self.place.error(format!(
                    "the archive is damaged, and may lack its latest writes. To use what it has, pass {}",
                    self.arguments(era, latest_ms)
                )));
            }
        };
        let mut plan = Plan::new(era, time_ms, self.bucket.map(|bucket| [bucket.into()].into()));
        // A bucket that was created later was empty, and a rewind must be able to empty it again.
        let was_absent = |bucket| {
            window.latest() > Some(time_ms) && era.window(None).contains(time_ms) && had_no_ordinary_keys(&plan, bucket)
        };
        if !window.contains(time_ms) && !self.bucket.is_some_and(was_absent) {
            let time = format_ms(time_ms);
            let owner = self.bucket.map_or_default(|bucket| format!(" of bucket {bucket}"));
            let nearest = window.describe_nearest(time_ms);
            let advice = if window.latest() < Some(time_ms) { self.stopped_advice(era) } else { "" };
            return Err(self.place.error(format!("{time} is outside the recovery window{owner}. {nearest}{advice}")));
        }
        plan.notes.push(format!("reading the state of {}", format_ms(time_ms)));
        let buckets = era.index.buckets().into_iter().filter(|name| self.includes(name));
        let chains = buckets.filter_map(|bucket| era.index.chains_at(bucket, time_ms)).flatten();
        plan.shards.extend(chains.map(|chain| (chain, Target::Time(time_ms))));
        Ok(plan)
    }

    pub(crate) fn includes(&self, bucket: &str) -> bool {
        self.bucket.is_none_or(|wanted| wanted == bucket)
    }

    pub(crate) fn last_era(&self) -> &'a Era {
        self.eras.last().expect("an archive has an era")
    }

    pub(crate) fn choose_era(&self) -> Result<&'a Era, CliError> {
        if let Some(bucket) = self.bucket
            && self.eras.iter().all(|era| era.index.damage.is_empty() && !era.index.lists(bucket))
        {
            let zero = self.last_era().index.catalog_at(u64::MAX).map(|catalog| catalog.manifest.database_zero());
            let advice = match zero {
                Some(DatabaseZero::Default) if bucket == DatabaseZero::Db0.bucket() => {
                    "Redis database 0 is the bucket `default`"
                }
                _ => "Without --at and --before-flush, the newest backup is read; `kv-cli backups` lists the others",
            };
            return Err(self.place.error(format!(
                "the archive does not have bucket {bucket}, which was absent or not transactional. {advice}"
            )));
        }
        match (self.era, self.at_ms) {
            (Some(number), _) => self.eras.iter().find(|era| era.number == number).ok_or_else(|| {
                self.place.error(format!("the archive has no era {number}; `kv-cli backups` lists its eras"))
            }),
            (None, Some(time_ms)) => self.era_of(time_ms),
            (None, None) if mutant!(LatestByClock) => {
                Ok(self.eras.iter().max_by_key(|era| era.window(self.bucket).latest()).unwrap_or(self.last_era()))
            }
            (None, None) => Ok(self.last_era()),
        }
    }

    /// The only era in which the clock has shown the time.
    fn era_of(&self, time_ms: u64) -> Result<&'a Era, CliError> {
        let time = format_ms(time_ms);
        let has_time = |era: &Era| era.window(self.bucket).contains(time_ms);
        let candidates = Vec::from_iter(self.eras.iter().filter(|era| era.shown.contains(time_ms)));
        let reason = match candidates[..] {
            [era, ..] if mutant!(AcceptRepeatedTime) => return Ok(era),
            [era] if !era.index.repeated.iter().any(|times| times.contains(&time_ms)) => return Ok(era),
            [era] => format!(
                "the cluster's clock was set back, and may have shown {time} twice. The archive can give only the \
                 state of the second time; add --era {} for that",
                era.number
            ),
            [] => {
                let Some(era) = self.eras.iter().rfind(|era| has_time(era)) else { return Ok(self.last_era()) };
                format!(
                    "the cluster's clock has jumped over {time}, so the writes of that moment have other times. For \
                     the state at the jump, add --era {}",
                    era.number
                )
            }
            _ => {
                let describe = |era: &&Era| match has_time(era) {
                    true => format!("\n  --at {time} --era {}", era.number),
                    false => {
                        let nearest = era.window(self.bucket).describe_nearest(time_ms);
                        format!("\n  --era {}, whose recovery window lacks that time. {nearest}", era.number)
                    }
                };
                let candidates = String::from_iter(candidates.iter().map(describe));
                format!(
                    "the cluster's clock was set back, and may have shown {time} more than once. Choose one of these, \
                     the earliest first:{candidates}"
                )
            }
        };
        Err(self.place.error(reason))
    }

    /// The options that select a time.
    pub(crate) fn arguments(&self, era: &Era, time_ms: u64) -> String {
        let era = if self.needs_era(era, time_ms) { format!(" --era {}", era.number) } else { String::new() };
        format!("--at {}{era}", format_ms(time_ms))
    }

    pub(crate) fn needs_era(&self, era: &Era, time_ms: u64) -> bool {
        !self.era_of(time_ms).is_ok_and(|found| found.number == era.number)
    }

    /// Continues a refusal that a running archiver may resolve.
    pub(crate) fn stopped_advice(&self, era: &Era) -> &'static str {
        match self.present_ms.is_none() && era.number == self.last_era().number {
            true if !era.index.damage.is_empty() => "\nThe archive is damaged; start its archiver once with --full.",
            true => "\nIf its archiver has stopped, start it and try again; it catches up from the nodes' logs.",
            false => "",
        }
    }

    /// Continues a refusal that an earlier era may resolve.
    pub(crate) fn since_set_back(&self, era: &Era) -> String {
        let earlier = self.eras.iter().rfind(|earlier| earlier.number < era.number);
        earlier.map_or(String::new(), |earlier| {
            format!(" since the clock was set back (add --era {} for the time before)", earlier.number)
        })
    }
}
