//! Options and value parsers shared by several commands.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{OsStringValueParser, PathBufValueParser, TypedValueParser};
use kv_archive::recovery::{Moment, Recovered, Recovery};
use kv_archive::time::format_ms;
use kv_backup::codec::Codec;
use kv_backup::place::Place;
use kv_cli_runtime::{CliError, Name, quoted};
use kv_client::QuorumSize;
use kv_config::resolve;
use kv_core::bucket::Locality;
use kv_core::key::DEFAULT_BUCKET;

/// The bucket and replica selection of a single-key request.
#[derive(Args, Clone, Debug)]
pub struct KeyOptions {
    /// Bucket name [default: default]
    #[arg(long, value_parser = name())]
    pub bucket: Option<Name>,
    /// Count only primary replicas; with R + W > N, a read sees every write acknowledged before it
    #[arg(long, conflicts_with = "sloppy")]
    pub strict: bool,
    /// Use a sloppy quorum: fallbacks replace primaries that are down [default: the bucket's setting]
    #[arg(long)]
    pub sloppy: bool,
    /// Do not use fallbacks
    #[arg(long, conflicts_with = "sloppy")]
    pub no_sloppy: bool,
    /// Count the replicas of the server's zone or of the whole cluster: zone or cluster [default: the bucket's setting]
    #[arg(long)]
    pub locality: Option<Locality>,
}

impl KeyOptions {
    pub fn bucket(&self) -> Name {
        self.bucket.clone().unwrap_or_else(|| Name::new(DEFAULT_BUCKET))
    }

    /// Returns the `--bucket` option to repeat in suggested commands.
    pub fn as_arguments(&self) -> String {
        let bucket = self.bucket();
        if bucket.is_default_bucket() { String::new() } else { format!(" --bucket {}", bucket.argument()) }
    }

    /// `None` leaves the choice to the bucket.
    pub fn sloppiness(&self) -> Option<bool> {
        match (self.sloppy, self.no_sloppy) {
            (true, _) => Some(true),
            (_, true) => Some(false),
            _ => None,
        }
    }
}

/// Applies [`KeyOptions`] to a client operation, and calls each further setter whose value is `Some`.
macro_rules! keyed {
    ($operation:expr, $keyed:expr, $($setter:ident = $value:expr),+) => {{
        let keyed = &$keyed;
        let mut operation = $operation.bucket(keyed.bucket());
        if let Some(locality) = keyed.locality {
            operation = operation.locality(locality);
        }
        if keyed.strict {
            operation = operation.strict();
        }
        if let Some(sloppy) = keyed.sloppiness() {
            operation = operation.sloppy(sloppy);
        }
        $(if let Some(value) = $value {
            operation = operation.$setter(value);
        })+
        operation
    }};
}
pub(crate) use keyed;

/// What `write` and `delete` take after their own positional arguments.
#[derive(Args, Clone, Debug)]
pub struct WriteOptions {
    /// Write quorum: replicas that must persist the write (a number, one, quorum or all)
    #[arg(id = "w_position", value_name = "W")]
    w_position: Option<QuorumSize>,
    /// Cluster nodes: 1|host:port,2|host:port
    #[arg(id = "servers_position", value_name = "SERVERS")]
    pub servers: Option<String>,
    /// Write quorum: replicas that must persist the write (a number, one, quorum or all)
    #[arg(long, value_name = "W", conflicts_with = "w_position")]
    w: Option<QuorumSize>,
    /// How many of the W replicas must be primaries
    #[arg(long, value_name = "PW")]
    pub pw: Option<QuorumSize>,
    /// Use only the first N primary replicas; at most the bucket's n
    #[arg(long, value_name = "N", conflicts_with = "locality")]
    pub n: Option<u8>,
    #[command(flatten)]
    pub keyed: KeyOptions,
}

impl WriteOptions {
    pub fn w(&self) -> Option<QuorumSize> {
        self.w_position.or(self.w)
    }
}

#[derive(Args, Debug)]
pub struct KeyOption {
    /// Encrypt or decrypt the backup with the secret keys in this file from age-keygen
    #[arg(long, value_name = "FILE", value_parser = path())]
    key_file: Option<PathBuf>,
}

impl KeyOption {
    pub fn is_set(&self) -> bool {
        self.key_file.is_some()
    }

    /// The option, for use in suggested commands.
    pub fn as_argument(&self) -> String {
        self.key_file
            .as_ref()
            .map_or(String::new(), |file| format!(" --key-file {}", quoted(file.display().to_string())))
    }

    pub fn codec(&self) -> Result<Codec, CliError> {
        self.key_file.as_deref().map_or(Ok(Codec::default()), Codec::with_key_file)
    }
}

/// Selects a moment of an archive in place of a backup.
#[derive(Args, Debug)]
pub struct TimeOptions {
    /// Use the archive's state at this time: RFC 3339, a local time, such as '10m ago', or latest
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    at: Option<Moment>,
    /// Use the archive's state before the last FLUSHDB or FLUSHALL (until --at), of the buckets that it emptied
    #[arg(long)]
    pub before_flush: bool,
    /// If the cluster's clock was set back: the part of the archive to read, as `kv-cli backups` numbers them
    #[arg(long, value_name = "NUMBER")]
    era: Option<u32>,
}

impl TimeOptions {
    pub fn is_set(&self) -> bool {
        self.at.is_some() || self.before_flush || self.era.is_some()
    }

    /// Whether they will select the same state later.
    pub fn is_fixed(&self) -> bool {
        matches!(self.at, Some(Moment::At(_)))
    }

    /// `None` without these options. Without a bucket, it replays all.
    pub async fn recover(
        &self,
        place: &Path,
        key: &KeyOption,
        bucket: Option<&Name>,
    ) -> Result<Option<Recovered>, CliError> {
        if !self.is_set() {
            return Ok(None);
        }
        if self.at.is_none() && !self.before_flush {
            return Err(CliError::Usage("--era needs --at or --before-flush".into()));
        }
        let bucket = bucket.map(|bucket| String::from_utf8_lossy(bucket.as_ref()));
        let TimeOptions { at, before_flush, era } = *self;
        let recovery = Recovery {
            place: Place::open(place)?,
            codec: key.codec()?,
            at,
            era,
            before_flush,
            bucket: bucket.as_deref(),
        };
        Box::pin(recovery.run()).await.map(Some)
    }

    /// The options that select the same state again, for use in suggested commands.
    pub fn as_arguments(&self, recovered: Option<&Recovered>) -> String {
        let Some(recovered) = recovered else { return String::new() };
        let era = recovered.era.map_or(String::new(), |number| format!(" --era {number}"));
        format!(" --at {}{era}{}", format_ms(recovered.time_ms), if self.before_flush { " --before-flush" } else { "" })
    }
}

pub fn name() -> impl TypedValueParser<Value = Name> {
    OsStringValueParser::new().try_map(Name::parse)
}

/// Parses a path and expands a leading `~`, which a shell leaves alone in `--config=~/x` and in quoted variables.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|path| resolve(Path::new(""), &path))
}
