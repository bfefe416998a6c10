//! `kv-cli`: the command-line client and administration tool.
//!
//! Each command has a module with its arguments, logic and output. Results go to standard output; notes and errors go
//! to standard error. [`exit`] defines the exit codes.

mod anti_entropy;
mod backup;
mod bucket;
mod certs;
mod cluster;
mod compat;
mod completions;
mod confirm;
mod connection;
mod coord;
mod data_types;
mod databases;
mod delete;
mod evictions;
mod exit;
mod export;
mod export_format;
mod export_rdb;
mod export_source;
mod groups;
mod hints;
mod import;
mod in_flight;
mod interrupt;
mod json;
mod keys;
mod libraries;
mod listeners;
mod locate;
mod name;
mod options;
mod output;
mod page_file;
mod password;
mod progress;
mod prompt;
mod quorum;
mod read;
mod read_first;
mod rebalance;
mod repair;
mod restore;
mod ring;
mod snapshot;
mod staging;
mod stats;
mod status;
mod storage;
mod table;
mod text;
mod tombstones;
mod top;
mod user;
mod write;
mod zones;

use clap::{CommandFactory, Parser, Subcommand};
use connection::ConnectOptions;
use exit::{CliError, Exit};
use output::Output;

/// Command-line client and administration tool for a KV cluster
#[derive(Parser, Debug)]
#[command(name = "kv-cli", version, max_term_width = 100, after_help = AFTER_HELP)]
struct Cli {
    #[command(flatten)]
    connection: ConnectOptions,
    /// Print JSON; non-UTF-8 values are printed as {"hex": "..."}
    #[arg(long, global = true)]
    json: bool,
    /// Show all table columns, even if the terminal is too narrow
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

The node list comes from the first of these that is set: the SERVERS argument, --servers, --config, the KV_SERVERS \
environment variable. The default is localhost:8000 to 8002. One reachable node is enough.

Keys and bucket names are byte strings. Those that are not printable text are shown, and can be entered, as JSON: \
'\"a\\nb\"' or '{\"base64\":\"//4=\"}'.

Exit codes:
  0  success
  1  not found, or import --verify found differences
  2  invalid request: bad arguments or context, version mismatch, limit exceeded
  3  quorum not met, timeout, or no lease for --strict, --pr or --pw; a write was not applied
  4  write outcome unknown: read the key before writing it again
  5  cannot connect
  6  access denied: authentication failed or permission missing
  7  a user change is stored, but the listed nodes have not applied it yet
130  interrupted by Ctrl-C (129: SIGHUP, 143: SIGTERM)";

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
    /// Read and increment a counter
    #[command(subcommand, after_help = data_types::AFTER_HELP)]
    Counter(data_types::Counter),
    /// Read and change a set
    // `set` is an alias of `write`.
    #[command(subcommand, name = "sets", after_help = data_types::AFTER_HELP)]
    Set(data_types::Set),
    /// Read and change a map (a Redis hash)
    #[command(subcommand, after_help = data_types::AFTER_HELP)]
    Map(data_types::Map),
    Export(export::Export),
    Import(import::Import),
    Backup(backup::Backup),
    Backups(backup::list::Backups),
    Restore(restore::Restore),
    Status(status::Status),
    Ring(ring::Ring),
    Stats(stats::Stats),
    Top(top::Top),
    Locate(locate::Locate),
    Hints(hints::Hints),
    Tombstones(tombstones::Tombstones),
    Repair(repair::Repair),
    /// Inspect background replica synchronization
    #[command(subcommand, name = "anti-entropy")]
    AntiEntropy(anti_entropy::AntiEntropy),
    /// Show cluster health and change membership
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    /// Show and change bucket properties
    #[command(subcommand)]
    Bucket(bucket::Bucket),
    /// Inspect and edit the coordination service's znodes
    #[command(subcommand)]
    Coord(coord::Coord),
    /// Manage users and permissions
    #[command(subcommand, after_help = user::AFTER_HELP)]
    User(user::User),
    Certs(certs::Certs),
    Completions(completions::Completions),
    Man(completions::Man),
}

impl Command {
    /// The positional SERVERS argument, for commands that have one.
    fn servers(&self) -> Option<&str> {
        match self {
            Command::Write(write) => write.servers.as_deref(),
            Command::Read(read) => read.servers.as_deref(),
            Command::Delete(delete) => delete.servers.as_deref(),
            _ => None,
        }
    }
}

pub fn main() -> std::process::ExitCode {
    log();
    let cli = Cli::parse();
    match cli.command {
        Some(command) => execute(cli.connection, Output::new(cli.json).wide(cli.wide), command),
        None if prompt::is_possible() => prompt::run(&cli.connection.as_arguments(None)),
        // Let clap print the help text.
        None => {
            Cli::command().subcommand_required(true).arg_required_else_help(true).get_matches();
            Exit::Usage.into()
        }
    }
}

/// Runs a command and prints its output, or its error and advice.
fn execute(connection: ConnectOptions, mut output: Output, command: Command) -> std::process::ExitCode {
    let cluster = connection.as_arguments(command.servers());
    let outcome = run(connection, command, &mut output);
    let printed = output.print();
    match outcome.and_then(|exit| printed.map(|()| exit)) {
        Ok(exit) => exit.into(),
        Err(error) => {
            output::note(format_args!("error: {error}"));
            if let Some(advice) = error.advice(&cluster) {
                output::note(advice);
            }
            error.exit().into()
        }
    }
}

/// Logging is off unless `RUST_LOG` is set and not empty.
fn log() {
    let mut log = env_logger::Builder::from_env(env_logger::Env::default().default_filter_or("off"));
    if std::env::var("RUST_LOG").is_ok_and(|filter| filter.trim().is_empty()) {
        log.filter_level(log::LevelFilter::Off);
    }
    log.init();
}

fn run(connection: ConnectOptions, command: Command, output: &mut Output) -> Result<Exit, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(CliError::Runtime)?;
    runtime.block_on(async {
        match command {
            Command::Write(write) => write.run(connection, output).await,
            Command::Read(read) => read.run(connection, output).await,
            Command::Delete(delete) => delete.run(connection, output).await,
            Command::Keys(keys) => keys.run(connection, output).await,
            Command::Counter(counter) => counter.run(connection, output).await,
            Command::Set(set) => set.run(connection, output).await,
            Command::Map(map) => map.run(connection, output).await,
            Command::Export(export) => export.run(connection).await,
            Command::Import(import) => import.run(connection, output).await,
            Command::Backup(backup) => backup.run(connection, output).await,
            Command::Backups(backups) => backups.run(connection, output).await,
            Command::Restore(restore) => restore.run(connection, output).await,
            Command::Status(status) => status.run(connection, output).await,
            Command::Ring(ring) => ring.run(connection, output).await,
            Command::Top(top) => top.run(connection, output).await,
            Command::Stats(stats) => stats.run(connection, output).await,
            Command::Locate(locate) => locate.run(connection, output).await,
            Command::Hints(hints) => hints.run(connection, output).await,
            Command::Tombstones(tombstones) => tombstones.run(connection, output).await,
            Command::Repair(repair) => repair.run(connection, output).await,
            Command::AntiEntropy(anti_entropy) => anti_entropy.run(connection, output).await,
            Command::Cluster(cluster) => cluster.run(connection, output).await,
            Command::Bucket(bucket) => bucket.run(connection, output).await,
            Command::Coord(coord) => coord.run(connection, output).await,
            Command::User(user) => user.run(connection, output).await,
            Command::Certs(certs) => certs.run(&connection, output).await,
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

    #[test]
    fn every_command_and_argument_has_help() {
        let mut commands = vec![Cli::command()];
        while let Some(command) = commands.pop() {
            assert!(command.get_about().is_some(), "{command}");
            command.get_arguments().for_each(|arg| assert!(arg.get_help().is_some(), "{command} {}", arg.get_id()));
            commands.extend(command.get_subcommands().cloned());
        }
    }
}
