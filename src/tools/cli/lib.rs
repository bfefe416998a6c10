//! `kv-cli`: the command-line client and administration tool.
//!
//! Each command has a module with its arguments, logic and output. Results go to standard output; notes and errors go
//! to standard error. [`Exit`] defines the exit codes.
//!
//! This crate is not optimized. Work for each key belongs in a library, behind a [`kv_cli_runtime::CliFuture`].

mod advice;
mod anti_entropy;
mod backup;
mod backups;
mod bucket;
mod bucket_drop;
mod certs;
mod cluster;
mod command;
mod completions;
mod confirm;
mod connection;
mod coord;
mod data_types;
mod databases;
mod delete;
mod export;
mod groups;
mod hints;
mod impairments;
mod import;
mod indexes;
mod internal_errors;
mod json;
mod keys;
mod listeners;
mod locate;
mod node_directory;
mod options;
mod output;
mod password;
mod prompt;
mod quorum;
mod read;
mod read_first;
mod rebalance;
mod recovery;
mod repair;
mod resharding;
mod restore;
mod ring;
mod shards;
mod stats;
mod status;
mod storage;
mod table;
mod tombstones;
mod top;
mod user;
mod write;
mod zones;

use clap::{CommandFactory, Parser};
use kv_cli_runtime::Exit;

use crate::command::{Cli, execute};
use crate::output::Output;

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

/// Logging is off unless `RUST_LOG` is set and not empty.
fn log() {
    let mut log = env_logger::Builder::from_env(env_logger::Env::default().default_filter_or("off"));
    if std::env::var("RUST_LOG").is_ok_and(|filter| filter.trim().is_empty()) {
        log.filter_level(log::LevelFilter::Off);
    }
    log.init();
}
