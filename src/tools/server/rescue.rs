//! `kv-server rescue`: copies the readable keys of a stopped node into a backup.

mod contents;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write};
use std::path::{self, Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use kv_backup::codec::Codec;
use kv_backup::gap::{Gap, Scope};
use kv_backup::losses;
use kv_backup::manifest::Manifest;
use kv_backup::place::Place;
use kv_backup::rescue::Destination;
use kv_cli_runtime::{CliError, Exit, block_on, count, note};
use kv_daemon::advice::{argument, is_set_aside, set_aside_stores};
use kv_storage::StorageError;
use kv_storage::directory::stopped::StoppedDirectory;

const EXIT_INCOMPLETE: u8 = 2;

const AFTER_HELP: &str = "\
Use this if a node that has the only copy of its data does not start, or reports damage. It skips damaged parts, needs \
no configuration, and never writes to DIRECTORY. The backup also has the bucket properties, index definitions, users \
and functions, as far as they are readable.

Afterwards, move the data directory away, start the node with --new-disk, and run `kv-cli restore PLACE`.

Exit codes:
  0  the backup is complete
  1  no backup was written
  2  the backup was written, but keys may be missing or outdated; or the arguments are invalid

Examples:
  kv-server rescue /var/lib/kv/node1 --to /backups/rescued
  kv-server rescue /var/lib/redis --to rescued      the directory of kv-server redis";

/// Copy every readable key of a stopped node into a backup, even if the node does not start
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Rescue {
    /// A data directory, a set-aside-... directory in it, or the directory of `kv-server redis`
    directory: PathBuf,
    /// Directory to create, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "PLACE")]
    to: PathBuf,
    /// Encrypt the backup with the secret keys in this file from age-keygen
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl Rescue {
    pub fn run(self) -> ExitCode {
        let mut code = ExitCode::FAILURE;
        let result = block_on(Box::pin(async {
            code = self.rescue().await?;
            Ok(Exit::Done)
        }));
        match result {
            Ok(_) => code,
            Err(CliError::Interrupted(exit)) => exit.into(),
            Err(error) => {
                note(format_args!("error: {error}\nNo backup was written, and the directory is unchanged."));
                ExitCode::FAILURE
            }
        }
    }

    async fn rescue(&self) -> Result<ExitCode, CliError> {
        let path = find_data_directory(&self.directory)?;
        let directory = StoppedDirectory::open(&path).map_err(|error| match error {
            StorageError::Held { .. } => CliError::file(&path, "a node is using it; stop that node first"),
            error => CliError::Usage(error.to_string()),
        })?;
        let place = Place::open(&self.to)?;
        if place.is_local()
            && path.canonicalize().is_ok_and(|path| Path::new(&place.canonical_name()).starts_with(path))
        {
            return Err(place.error("it is inside the data directory; choose another place"));
        }
        let codec = self.key_file.as_deref().map(Codec::with_key_file).transpose()?.unwrap_or_default();
        let destination = Destination::begin(place, codec)?;
        note(format_args!("reading {}", path.display()));
        let contents = contents::read(&directory).map_err(CliError::Usage)?;
        let (manifest, folder) = destination.write(contents).await?;

        print(format_args!("rescued {} to {}", count(manifest.keys, "key"), folder.display()));
        print(format_args!("metadata: {}", manifest.describe_metadata()));
        losses::warn(&manifest.losses);
        describe_gaps(&manifest.gaps);
        if !directory.has_progress_record() {
            note(
                "note: the directory has no valid progress file, which releases before 0.1.7 do not write. If files \
                 were copied into it from an earlier time, keys may have older values.",
            );
        }
        for other in set_aside_stores(&path) {
            note(format_args!("note: {} is an earlier store, which needs a rescue of its own", other.display()));
        }
        self.print_next_steps(&path, &manifest);
        let has_every_write = manifest.is_complete() && manifest.losses.is_empty();
        Ok(if has_every_write { ExitCode::SUCCESS } else { EXIT_INCOMPLETE.into() })
    }

    fn print_next_steps(&self, data: &Path, manifest: &Manifest) {
        let key = self.key_file.as_ref().map(|file| format!(" --key-file {}", argument(file))).unwrap_or_default();
        let restore = format!("kv-cli restore {}{key}", argument(&self.to));
        let is_set_aside = data.file_name().is_some_and(is_set_aside);
        if is_set_aside || !manifest.missing.is_empty() {
            print(format_args!("\nNext, follow `kv-cli cluster status`. If keys are missing then, run: {restore}"));
            return;
        }
        // `mv` cannot move `.` or `..`.
        let named = data.canonicalize().ok().filter(|_| data.file_name().is_none());
        let data = named.as_deref().unwrap_or(data);
        let kept = path::absolute(data).unwrap_or(data.into()).with_added_extension("damaged");
        print(format_args!("\nTo continue with these keys:"));
        print(format_args!("1. Keep the old directory: mv {} {}", argument(data), argument(&kept)));
        print(format_args!("2. Start the node with its usual options and --new-disk. Keep its clients away for now."));
        print(format_args!("3. Restore the keys: {restore}"));
        let node_file = data.with_file_name("node.toml");
        let certificate = data.with_file_name("certs").join("admin.pem");
        if data.ends_with("data") && node_file.exists() && certificate.exists() {
            print(format_args!(
                "   For kv-server redis, add: --config {} --tls {}",
                argument(&node_file),
                argument(&certificate)
            ));
        }
        if !manifest.is_complete() {
            print(format_args!("   It exits with 2, because the backup is incomplete."));
            print(format_args!("4. If you have an earlier backup, restore it too. That adds what is missing."));
        }
        if manifest.gaps.iter().any(Gap::affects_keys) {
            print(format_args!(
                "   In a transactional bucket, each key keeps the value that is restored first. If that backup is \
                 newer\n   than a damaged file, its values may be too: see \"If it has the only copy\" in recovery.md."
            ));
        }
    }
}

/// The reader may have closed the pipe, which must not change the exit code.
fn print(line: fmt::Arguments) {
    _ = writeln!(io::stdout(), "{line}");
}

fn describe_gaps(gaps: &[Gap]) {
    // Damage to a journal concerns every bucket.
    let mut by_reason = BTreeMap::<&str, Vec<String>>::new();
    for gap in gaps {
        by_reason.entry(&gap.reason).or_default().push(match &gap.scope {
            Scope::Bucket { bucket } => bucket.clone(),
            Scope::OtherBuckets => "the buckets without properties".into(),
            Scope::Metadata => "the metadata".into(),
        });
    }
    for (reason, scopes) in by_reason {
        note(format_args!("warning: {reason}\n  affects: {}", scopes.join(", ")));
    }
    if gaps.iter().any(Gap::affects_keys) {
        note(
            "The backup is incomplete. In those buckets, a key may be missing or have an older value, and a deleted \
             key may have come back.",
        );
    } else if !gaps.is_empty() {
        note("The backup has all keys with their latest values, but its metadata is incomplete.");
    }
}

fn find_data_directory(given: &Path) -> Result<PathBuf, CliError> {
    let entries = given.read_dir().map_err(|error| CliError::file(given, error))?;
    let own = [given.to_path_buf(), given.join("data")];
    if let Some(path) = own.into_iter().find(|path| StoppedDirectory::has_engine(path)) {
        return Ok(path);
    }
    // `kv-server redis` names its directory after the RDB file.
    let of_redis = entries.flatten().map(|entry| entry.path()).filter(|path| path.extension() == Some("kv".as_ref()));
    let found = Vec::from_iter(of_redis.map(|path| path.join("data")).filter(|it| StoppedDirectory::has_engine(it)));
    match &found[..] {
        [only] => Ok(only.clone()),
        [] => Err(CliError::file(given, "it has no readable engine/ directory with data; is its disk mounted?")),
        [first, ..] => {
            Err(CliError::file(given, format!("it has several stores; name one, such as {}", argument(first))))
        }
    }
}
