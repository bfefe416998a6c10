//! `kv-cli backups`: lists a series, or removes it from the metrics.

use std::path::PathBuf;

use clap::Args;
use kv_admin::Tree;
use kv_archive::era::Era;
use kv_archive::index::{BadFiles, Index};
use kv_archive::time::format_ms;
use kv_archive::window::Window;
use kv_backup::codec::Codec;
use kv_backup::gap::describe_gaps;
use kv_backup::manifest::{MANIFEST, Manifest};
use kv_backup::place::Place;
use kv_backup::series::{Series, State, rfc3339};
use kv_cli_runtime::{CliError, Exit, note, now_ms};
use kv_coordination::registry::BackupPlaces;
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::options::path;
use crate::output::Output;
use crate::table::{Table, bytes, uptime};

/// The shards are confirmed at slightly different times.
const BUCKET_LEAD_MS_MAX: u64 = 10_000;

const AFTER_HELP: &str = "\
Lists the complete backups, oldest first. It needs neither a cluster nor the encryption key. KEYS includes tombstones, \
and STORED is the size of the backup's own objects. The exit code is 1 if there is no backup, and 2 if one is \
incomplete, or lacks a file or its base. `kv-cli restore PLACE/NAME --check` also verifies the contents.

For the archive of `kv-cli backup --follow`, it shows the times that `kv-cli restore --at` accepts. While nothing \
is written, their end advances only every 75 seconds or for a restore. The exit code is 2 \
if a file of the archive is missing or has the wrong size.

Examples:
  kv-cli backups /backups/shop
  kv-cli backups s3://backups/shop --json
  kv-cli backups /backups/old --forget     end the alerts for a retired place";

/// List the backups of a series
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Backups {
    /// Directory or s3://BUCKET/PREFIX
    #[arg(value_parser = path())]
    place: PathBuf,
    /// Remove the place from the cluster's metrics; this deletes no backup
    #[arg(long)]
    forget: bool,
}

impl Backups {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        if self.forget { self.forget(connection, output).await } else { self.list(output).await }
    }

    async fn forget(&self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        // The metrics' own label works too, and needs neither the directory nor the settings of S3.
        let mut names = vec![self.place.display().to_string()];
        names.extend(Place::open(&self.place).map(|place| place.canonical_name()));
        let remove = |BackupPlaces { places }: &mut BackupPlaces| {
            let removed = names.iter().find(|name| places.remove(*name).is_some());
            removed.ok_or_else(|| Vec::from_iter(places.keys().cloned()))
        };
        match (Tree { client: &client, sync: true }).update(BackupPlaces::PATH, remove).await? {
            Ok(name) if output.is_json() => output.json(&json!({ "forgotten": name })),
            Ok(name) => output.line(format_args!("removed {name} from the metrics; its backups are unchanged")),
            Err(known) => {
                let known = if known.is_empty() { "none".into() } else { known.join(", ") };
                note(format_args!("the cluster has no record of {}; its places are: {known}", self.place.display()));
                return Ok(Exit::NotFound);
            }
        }
        Ok(Exit::Done)
    }

    async fn list(&self, output: &mut Output) -> Result<Exit, CliError> {
        let place = Place::open(&self.place)?;
        let single = place.read(MANIFEST, None).await?.map(|text| Manifest::parse(&text)).transpose();
        let single = single.map_err(|reason| place.error(reason))?;
        let series = Series::list(&place).await?;
        let intact = single.iter().map(|manifest| (".", manifest)).chain(series.intact());
        let (backups, incomplete): (Vec<_>, Vec<_>) = intact.partition(|(_, manifest)| manifest.is_complete());
        for (name, manifest) in &incomplete {
            note(format_args!("error: {name} {}", describe_gaps(&manifest.gaps).unwrap_or_default()));
        }
        for (name, _) in backups.iter().filter(|(_, manifest)| !manifest.losses.is_empty()) {
            note(format_args!("note: {name} was taken while the cluster reported a possible loss of writes"));
        }
        let mut damaged = vec![];
        for member in &series.members {
            match &member.state {
                State::Unfinished if member.has_content() => {
                    note(format_args!("note: {} is in progress or was interrupted", member.name))
                }
                State::Unreadable(reason) | State::Damaged(_, reason) => {
                    note(format_args!("error: {}: {reason}", member.name));
                    damaged.push(json!({ "name": member.name, "reason": reason }));
                }
                State::Unfinished | State::Intact(_) => {}
            }
        }
        let eras = Era::list(&place, &Codec::default(), &BadFiles::new()).await?;
        let archive_damage = Vec::from_iter(eras.iter().flat_map(|era| &era.index.damage));
        for damage in &archive_damage {
            note(format_args!("error: the archive is damaged: {damage}"));
        }
        if output.is_json() {
            output.json(&json!({
                "archive": eras.last().map(era_as_json),
            "earlier_eras": Vec::from_iter(eras.iter().rev().skip(1).rev().map(era_as_json)),
                "backups": Vec::from_iter(backups.iter().map(as_json)),
                "incomplete": Vec::from_iter(incomplete.iter().map(as_json)),
                "damaged": damaged,
            }));
        } else if backups.is_empty() {
            note(format_args!("{} has no complete backup", self.place.display()));
        } else {
            let mut table = Table::new(["NAME", "KIND", "KEYS", "STORED"]).optional([("ENCRYPTED", 2), ("TAKEN", 1)]);
            for (name, backup) in &backups {
                let keys = backup.keys.to_string();
                let stored = bytes(backup.stored_bytes());
                let encrypted = if backup.is_encrypted() { "yes" } else { "no" };
                table
                    .row([name, backup.kind(), &keys, &stored, encrypted, &rfc3339(backup.taken_ms)].map(String::from));
            }
            output.table(&table);
        }
        if !output.is_json() {
            print_eras(&eras, output);
        }
        let is_intact = damaged.is_empty() && incomplete.is_empty() && archive_damage.is_empty();
        let has_window = eras.iter().any(|era| era.index.window().latest().is_some());
        Ok(match (is_intact, backups.is_empty() && !has_window) {
            (false, _) => Exit::Usage,
            (true, true) => Exit::NotFound,
            (true, false) => Exit::Done,
        })
    }
}

fn as_json((name, backup): &(&str, &Manifest)) -> serde_json::Value {
    json!({
        "name": name, "kind": backup.kind(), "base": backup.base(), "cluster": backup.cluster, "keys": backup.keys,
        "taken_ms": backup.taken_ms, "stored_bytes": backup.stored_bytes(), "encrypted": backup.is_encrypted(),
        "gaps": backup.gaps,
    })
}

fn print_eras(eras: &[Era], output: &mut Output) {
    for Era { number, index, .. } in eras {
        let output = output.paragraph();
        if index.set_back().is_some() {
            output.line(format_args!("era {number}, after the cluster's clock was set back:"));
        } else if eras.len() > 1 {
            output.line(format_args!("era {number}:"));
        }
        print_archive(index, output);
    }
}

fn print_archive(archive: &Index, output: &mut Output) {
    let mut print_window = |title: &str, window: &Window| {
        if window.periods().is_empty() {
            output.line(format_args!("{title}: none"));
        }
        for period in window.periods() {
            let age = uptime(now_ms().abs_diff(period.end) / 1000);
            let direction = if period.end > now_ms() + 1000 { "ahead of this machine's clock" } else { "ago" };
            output.line(format_args!(
                "{title}: {} to {} ({age} {direction})",
                format_ms(period.start),
                format_ms(period.end - 1)
            ));
        }
    };
    let whole = archive.window();
    print_window("recovery window", &whole);
    // A gap in one bucket does not affect a restore of another.
    let has_gaps = whole.periods().len() != 1 || !archive.damage.is_empty();
    let is_ahead = |window: &Window| window.latest() > whole.latest().map(|latest_ms| latest_ms + BUCKET_LEAD_MS_MAX);
    for bucket in archive.buckets() {
        let window = archive.window_of(bucket);
        if has_gaps || is_ahead(&window) {
            print_window(&format!("  with --bucket {bucket}"), &window);
        }
    }
    if let Some((_, catalog)) = archive.catalogs.last_key_value() {
        output.line(catalog.describe_coverage());
    }
}

fn era_as_json(Era { number, index: archive, .. }: &Era) -> serde_json::Value {
    let periods = |window: Window| {
        Vec::from_iter(
            window.periods().iter().map(|period| json!({ "from_ms": period.start, "until_ms": period.end - 1 })),
        )
    };
    let buckets =
        archive.buckets().into_iter().map(|bucket| (bucket.clone(), periods(archive.window_of(bucket)).into()));
    let buckets = serde_json::Map::from_iter(buckets);
    json!({ "era": number, "window": periods(archive.window()), "buckets": buckets, "damaged": archive.damage })
}
