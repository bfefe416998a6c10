//! `kv-cli`: reads, writes and looks at a cluster from a terminal.
//!
//! Each command is a file: its arguments, what it does, what it prints. What a command finds goes to standard output in one
//! piece; notes and errors go to standard error. The exit code says which kind of result it was ([`exit`]).

mod advice;
mod anti_entropy;
mod backup;
mod bucket;
mod certs;
mod cluster;
mod cluster_changes;
mod cluster_status;
mod confirm;
mod coord;
mod covered;
mod delete;
mod documents;
mod doors;
mod exit;
mod export;
mod export_format;
mod export_progress;
mod export_source;
mod hints;
mod import;
mod in_flight;
mod json;
mod keys;
mod locate;
mod name;
mod options;
mod output;
mod prompt;
mod read;
mod repair;
mod restore;
mod ring;
mod stats;
mod status;
mod table;
mod text;
mod tombstones;
mod user;
mod write;

use clap::{CommandFactory, Parser, Subcommand};

use cluster::Where;
use exit::{CliError, Exit};
use output::Output;

/// Reads, writes and looks at a KV cluster.
#[derive(Parser, Debug)]
#[command(name = "kv-cli", version, max_term_width = 100, after_help = AFTER_HELP)]
struct Cli {
    #[command(flatten)]
    at: Where,
    /// Print JSON; a value that is not UTF-8 becomes {"hex": "..."}
    #[arg(long, global = true)]
    json: bool,
    /// Show all columns of tables, also where a terminal has no room for them
    #[arg(long, global = true)]
    wide: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

const AFTER_HELP: &str = "\
Examples:
  kv-cli write foo bar 3
  kv-cli read foo 2
  kv-cli read foo 2 '1|localhost:8000,2|localhost:8001,3|localhost:8002'
  kv-cli --servers db1:8000,db2:8000 status

Servers are taken from the command's SERVERS, else --servers, --config, the environment's KV_SERVERS, \
else localhost:8000 to 8002. One that lives is enough.

Keys and buckets are bytes. One that is no plain text is shown, and may be typed, as in JSON: '\"a\\nb\"', '{\"base64\":\"//4=\"}'.

Exit codes:
  0  done
  1  not found
  2  wrong use: arguments, context, versions, limits
  3  too few nodes could do it in time, or promise it (--strict, --pr, --pw); a write was not applied
  4  the outcome of a write is unknown: read before writing again
  5  cannot connect
  6  access denied: no user, or one without the grant
  7  a change of users is stored, but the nodes that are named do not go by it yet
  130  stopped with Ctrl-C before the end";

#[derive(Subcommand, Debug)]
enum Command {
    #[command(visible_aliases = ["set", "put"])]
    Write(write::Write),
    #[command(visible_alias = "get")]
    Read(read::Read),
    #[command(visible_alias = "del")]
    Delete(delete::Delete),
    #[command(visible_alias = "ls")]
    Keys(keys::Keys),
    Export(export::Export),
    Import(import::Import),
    Backup(backup::Backup),
    Restore(restore::Restore),
    Status(status::Status),
    Ring(ring::Ring),
    Stats(stats::Stats),
    Locate(locate::Locate),
    Hints(hints::Hints),
    Tombstones(tombstones::Tombstones),
    Repair(repair::Repair),
    /// Show how owners are kept equal
    #[command(subcommand, name = "anti-entropy")]
    AntiEntropy(anti_entropy::AntiEntropy),
    /// Show how the cluster is, and change who is in it
    #[command(subcommand)]
    Cluster(cluster_changes::Cluster),
    /// Show and change the properties of buckets
    #[command(subcommand)]
    Bucket(bucket::Bucket),
    /// Look into the coordination service, and change what is there
    #[command(subcommand)]
    Coord(coord::Coord),
    /// Show and change who may come in, and do what
    #[command(subcommand, after_help = user::AFTER_HELP)]
    User(user::User),
    Certs(certs::Certs),
    Completions(documents::Completions),
    Man(documents::Man),
}

impl Command {
    /// The SERVERS of a command that takes them by position.
    fn servers(&self) -> Option<&str> {
        match self {
            Command::Write(write) => write.servers.as_deref(),
            Command::Read(read) => read.servers.as_deref(),
            Command::Delete(delete) => delete.servers.as_deref(),
            _ => None,
        }
    }
}

fn main() -> std::process::ExitCode {
    log();
    let cli = Cli::parse();
    match cli.command {
        Some(command) => execute(cli.at, Output::new(cli.json).wide(cli.wide), command),
        None if prompt::is_possible() => prompt::run(&cli.at.as_arguments(None)),
        // Says which commands there are.
        None => {
            Cli::command().subcommand_required(true).arg_required_else_help(true).get_matches();
            Exit::Usage.into()
        }
    }
}

/// Does what a command says, prints what came of it, and answers how it ended.
fn execute(at: Where, mut output: Output, command: Command) -> std::process::ExitCode {
    let cluster = at.as_arguments(command.servers());
    let outcome = run(at, command, &mut output);
    let printed = output.print();
    match outcome.and_then(|exit| printed.map(|()| exit)) {
        Ok(exit) => exit.into(),
        Err(error) => {
            output::note(format_args!("error: {error}"));
            if let Some(advice) = error.advice(&cluster) {
                output::note(format_args!("{advice}"));
            }
            error.exit().into()
        }
    }
}

/// Logs what `RUST_LOG` asks for: nothing, if that is empty or not set.
fn log() {
    let mut log = env_logger::Builder::from_env(env_logger::Env::default().default_filter_or("off"));
    if std::env::var("RUST_LOG").is_ok_and(|filter| filter.trim().is_empty()) {
        log.filter_level(log::LevelFilter::Off);
    }
    log.init();
}

fn run(at: Where, command: Command, output: &mut Output) -> Result<Exit, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(CliError::Runtime)?;
    runtime.block_on(async {
        match command {
            Command::Write(write) => write.run(at, output).await,
            Command::Read(read) => read.run(at, output).await,
            Command::Delete(delete) => delete.run(at, output).await,
            Command::Keys(keys) => keys.run(at, output).await,
            Command::Export(export) => export.run(at).await,
            Command::Import(import) => import.run(at, output).await,
            Command::Backup(backup) => backup.run(at, output).await,
            Command::Restore(restore) => restore.run(at, output).await,
            Command::Status(status) => status.run(at, output).await,
            Command::Ring(ring) => ring.run(at, output).await,
            Command::Stats(stats) => stats.run(at, output).await,
            Command::Locate(locate) => locate.run(at, output).await,
            Command::Hints(hints) => hints.run(at, output).await,
            Command::Tombstones(tombstones) => tombstones.run(at, output).await,
            Command::Repair(repair) => repair.run(at, output).await,
            Command::AntiEntropy(anti_entropy) => anti_entropy.run(at, output).await,
            Command::Cluster(cluster) => cluster.run(at, output).await,
            Command::Bucket(bucket) => bucket.run(at, output).await,
            Command::Coord(coord) => coord.run(at, output).await,
            Command::User(user) => user.run(at, output).await,
            Command::Certs(certs) => certs.run(&at, output).await,
            Command::Completions(completions) => completions.run(output),
            Command::Man(man) => man.run(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
