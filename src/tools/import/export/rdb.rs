//! Writes an RDB file.
//!
//! The header has the version, which depends on the data, so the keys first go to a temporary file.

use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};

use kv_backup::gap::Gap;
use kv_backup::snapshot::{Snapshot, Stored};
use kv_cli_runtime::page_file::describe_temporary_error;
use kv_cli_runtime::{CliError, CliFuture, Name, Progress, count, key_names};
use kv_client::TypedValue;
use kv_core::database::{DatabaseZero, database_number};
use kv_core::key::Key;
use kv_lua::Library;
use kv_rdb::{Encoder, Error};
pub use kv_rdb::{Version, finish_file};
use kv_wire::tree::FUNCTIONS;

use super::Origin;
use crate::libraries;

pub type Output = BufWriter<Box<dyn Write + Send>>;

pub struct RdbExport<'a> {
    pub origin: Origin<'a>,
    /// `None` for all databases.
    pub bucket: Option<&'a Name>,
    pub prefix: &'a [u8],
    pub version: Option<Version>,
}

/// A complete file without a name.
pub struct RdbBody {
    pub version: Version,
    content: File,
    pub notes: Notes,
}

#[derive(Default)]
pub struct Notes {
    /// Whether a key had values besides the exported one.
    pub lacks_siblings: bool,
    pub needs_modules: bool,
}

impl RdbExport<'_> {
    pub fn encode<'a>(&'a self, progress: &'a mut Progress) -> CliFuture<'a, RdbBody> {
        Box::pin(async move {
            let mut content = tempfile::tempfile().map_err(CliError::temporary_file)?;
            content.write_all(&kv_rdb::BLANK_HEADER).map_err(CliError::temporary_file)?;
            let output = Output::new(Box::new(content.try_clone().map_err(CliError::temporary_file)?));
            let mut encoder = Encoder::new(output, self.version);
            let zero = self.origin.database_zero().await?;
            let (libraries, mut snapshot) = self.open().await?;
            for library in libraries {
                encoder.library(&library.source).map_err(|error| encoding_error(&library.name, error))?;
            }
            let includes = |key: &Key| self.includes(key, zero);
            let (encoder, notes) = encode_snapshot(encoder, &mut snapshot, &includes, progress).await?;
            if matches!(self.origin, Origin::Backup(_)) && snapshot.expired > 0 {
                let keys = count(snapshot.expired, "key");
                progress.note(format_args!("note: leaving out {keys} that expired; a JSON export has them"));
            }
            let (mut output, version) = encoder.finish();
            output.flush().and_then(|()| kv_rdb::finish_file(version, &content)).map_err(CliError::temporary_file)?;
            progress.count_bytes(content.stream_position().map_err(CliError::temporary_file)?);
            content.rewind().map_err(CliError::temporary_file)?;
            Ok(RdbBody { version, content, notes })
        })
    }

    async fn open(&self) -> Result<(Vec<Library>, Snapshot), CliError> {
        let backup = match &self.origin {
            Origin::Cluster(client) => return Ok((libraries::read(client).await?.0, Snapshot::take(client).await?)),
            Origin::Backup(backup) => backup,
        };
        let metadata = backup.metadata().await?;
        let stored = metadata.iter().flat_map(|metadata| &metadata.znodes).find(|znode| znode.path == FUNCTIONS);
        Ok((
            libraries::decode(stored.map_or(&[], |znode| &znode.data))?,
            Snapshot::open(backup, Gap::affects_keys).await?,
        ))
    }

    fn includes(&self, key: &Key, zero: DatabaseZero) -> bool {
        key.name.starts_with(self.prefix)
            && self.bucket.map_or(zero.database_of(&key.bucket).is_some(), |bucket| key.bucket == bucket.as_ref())
    }
}

impl RdbBody {
    pub fn write_file(&mut self, output: &mut dyn Write) -> io::Result<()> {
        io::copy(&mut self.content, output).map(drop)
    }
}

pub(super) async fn encode_snapshot(
    mut encoder: Encoder<Output>,
    snapshot: &mut Snapshot,
    includes: &dyn Fn(&Key) -> bool,
    progress: &mut Progress,
) -> Result<(Encoder<Output>, Notes), CliError> {
    let mut notes = Notes::default();
    while let Some(page) = snapshot.next_page(includes).await? {
        for (key, _) in page.items.iter().filter(|(_, it)| matches!(it, Stored::Values(all) if all.len() > 1)) {
            let key = key_names::show(key);
            progress.note(format_args!("error: {key} has siblings; only its newest value is exported"));
            notes.lacks_siblings = true;
        }
        notes.needs_modules |= page.items.iter().any(|(_, stored)| needs_module(stored));
        progress.advance(page.partitions_done.into(), page.partitions.into(), page.items.len() as u64, 0);
        let now_ms = snapshot.now_ms;
        let encode_page = move || {
            for (key, stored) in page.items {
                encode_key(&mut encoder, &key, &stored, now_ms)
                    .map_err(|error| encoding_error(&key_names::show(&key), error))?;
            }
            Ok::<_, CliError>(encoder)
        };
        encoder = snapshot.run_slow(encode_page).await??;
    }
    Ok((encoder, notes))
}

fn needs_module(stored: &Stored) -> bool {
    match stored {
        Stored::Large { collection, .. } => collection.open().is_ok_and(|opened| opened.kind().is_blob()),
        Stored::Values(values) => {
            matches!(&values[0], TypedValue::Collection { contents: Some(contents), .. } if contents.kind().is_blob())
        }
    }
}

fn encode_key(encoder: &mut Encoder<Output>, key: &Key, stored: &Stored, now_ms: u64) -> kv_rdb::Result<()> {
    let database = database_number(&key.bucket).unwrap_or(0);
    let name = key.name.clone();
    match stored {
        Stored::Large { collection, expires_ms, .. } => encoder
            .key(database, name, *expires_ms)
            .collection(&|visit| collection.parts(now_ms).try_for_each(|part| visit(&part?))),
        Stored::Values(values) => match &values[0] {
            TypedValue::String(value) => encoder.key(database, name, value.expires_ms).string(&value.bytes),
            TypedValue::Collection { contents, expires_ms, .. } => {
                encoder.key(database, name, *expires_ms).collection(&|visit| contents.iter().try_for_each(visit))
            }
        },
    }
}

fn encoding_error(subject: &dyn std::fmt::Display, error: Error) -> CliError {
    CliError::Usage(match error {
        Error::Io(error) => describe_temporary_error(error),
        Error::NeedsNewerVersion(..) => format!("{subject}: {error}; raise or omit --rdb-version"),
        _ => format!("{subject}: {error}"),
    })
}
