//! The command line, and the dispatch to the commands.

use clap::{CommandFactory, Parser, Subcommand};
use kv_cli_runtime::{CliError, Exit, block_on, note};

use crate::advice::advice;
use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::{
    anti_entropy, backup, backups, bucket, certs, cluster, completions, coord, data_types, delete, export, hints,
    import, keys, locate, read, repair, restore, ring, stats, status, tombstones, top, user, write,
};

/// Command-line client and administration tool for a KV cluster
#[derive(Parser, Debug)]
#[command(name = "kv-cli", version, max_term_width = 100, after_help = AFTER_HELP)]
pub struct Cli {
    #[command(flatten)]
    pub connection: ConnectOptions,
    /// Print JSON; non-UTF-8 values are printed as {"hex": "..."}
    #[arg(long, global = true)]
    pub json: bool,
    /// Show all table columns, even if the terminal is too narrow
    #[arg(long, global = true)]
    pub wide: bool,
    #[command(subcommand)]
    pub command: Option<Command>,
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
  7  a user change or a cordon is stored, but the listed nodes have not applied it yet
130  interrupted by Ctrl-C (129: SIGHUP, 143: SIGTERM)";

#[derive(Subcommand, Debug)]
pub enum Command {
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
    Backups(backups::Backups),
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
    /// Show and change bucket properties, or drop a bucket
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
            Command::Write(write) => write.options.servers.as_deref(),
            Command::Read(read) => read.servers.as_deref(),
            Command::Delete(delete) => delete.options.servers.as_deref(),
            _ => None,
        }
    }
}

/// Runs a command and prints its output, or its error and advice.
pub fn execute(connection: ConnectOptions, mut output: Output, command: Command) -> std::process::ExitCode {
    let cluster = connection.as_arguments(command.servers());
    let outcome = block_on(Box::pin(run(connection, command, &mut output)));
    let printed = output.flush();
    match outcome.and_then(|exit| printed.map(|_| exit)) {
        Ok(exit) => exit.into(),
        Err(error) => {
            note(format_args!("error: {error}"));
            if let Some(advice) = advice(&error, &cluster) {
                note(advice);
            }
            error.exit().into()
        }
    }
}

async fn run(connection: ConnectOptions, command: Command, output: &mut Output) -> Result<Exit, CliError> {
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
        Command::Completions(completions) => completions.run(Cli::command(), output),
        Command::Man(man) => man.run(Cli::command()),
    }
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
