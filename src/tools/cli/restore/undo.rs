//! Tells the operator how the writes of `--replace` can be undone in turn.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_archive::era;
use kv_archive::time::format_ms;
use kv_backup::codec::Codec;
use kv_backup::place::{Place, without_endpoint};
use kv_cli_runtime::{Name, note, quoted};
use kv_client::Client;
use kv_import::rewind::{ClusterClock, Plan};
use tokio::time::{sleep, sleep_until};

use super::Restore;
use crate::connection::ConnectOptions;
use crate::status::archives;

/// A running archiver reports its window every three seconds.
const RUNNING_AGE_S_MAX: u64 = 10;
/// How far the time of a write in an archive can be ahead of the slowest node's clock.
const CLOCK_SKEW_MAX: Duration = Duration::from_millis(kv_archive::SKEW_MS_MAX);

pub struct Undo {
    /// The arguments that name an archive of the target cluster.
    archive: String,
    archived: Vec<Name>,
    others: Vec<Name>,
}

impl Undo {
    pub async fn find(options: &Restore, client: &Client, plan: &Plan) -> Undo {
        let archive = running_archive(options, client).await;
        let buckets = BTreeSet::from_iter(plan.keys.keys().map(|(bucket, _)| bucket));
        let is_archived = |name: &Name| archive.is_some() && plan.buckets.is_transactional(name.as_ref());
        let (archived, others) = buckets.into_iter().map(|bucket| Name::new(&bucket[..])).partition(is_archived);
        Undo { archive: archive.unwrap_or_default(), archived, others }
    }

    pub fn warn(&self) {
        let Some(first) = self.others.first() else { return };
        let more = if self.others.len() > 1 { format!(" and {} more", self.others.len() - 1) } else { String::new() };
        note(format_args!("note: no archiver records bucket {first}{more}; only a new backup could undo this there"));
    }

    /// A time that follows the writes in the comparison, and precedes all writes after the call.
    pub async fn choose_time_ms(&self, clock: ClusterClock) -> u64 {
        if !self.archived.is_empty() {
            sleep_until(clock.read_at() + CLOCK_SKEW_MAX).await;
        }
        let time_ms = clock.now_ms();
        // The state of a time includes the writes of that whole millisecond.
        sleep(Duration::from_millis(2)).await;
        time_ms
    }

    /// One for each bucket, because an archive cannot rewind a whole cluster that has ordinary keys.
    pub fn print_commands(&self, undo_ms: u64, prefix: Option<&Name>, connection: &ConnectOptions) {
        let Undo { archive, archived, .. } = self;
        let time = format_ms(undo_ms);
        let rest = prefix.map_or_default(|it| format!(" --prefix {}", it.argument())) + &connection.as_arguments(None);
        if !archived.is_empty() {
            note("To return to it:");
        }
        for bucket in archived.iter().map(Name::argument) {
            note(format_args!("  kv-cli restore {archive} --at {time} --replace --bucket {bucket}{rest}"));
        }
    }
}

/// The restore's own place counts only if the cluster is archived there. It may be a copy, or another cluster's.
async fn running_archive(options: &Restore, client: &Client) -> Option<String> {
    let mut running = archives(client).await.unwrap_or_else(|error| {
        note(format_args!("note: the archives are unknown, so this restore assumes that there is none: {error}"));
        vec![]
    });
    running.retain(|archive| archive.window.from_ms.is_some() && archive.age_s <= RUNNING_AGE_S_MAX);
    let is_running = |place: &Place| running.iter().any(|archive| archive.place == place.canonical_name());
    let Some(place) = Place::open(&options.folder).ok().filter(is_running) else {
        return running.first().map(|archive| quoted(without_endpoint(&archive.place)));
    };
    // After the clock was set back, an earlier era may have shown the same time.
    let era = era::numbers(&place, &Codec::default()).await.ok().and_then(|mut numbers| numbers.pop());
    let era = era.filter(|number| *number > 1).map_or_default(|number| format!(" --era {number}"));
    Some(options.place_arguments() + &era)
}
