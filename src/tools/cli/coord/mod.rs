//! `kv-cli coord`: reads and edits the coordination service's znodes, like ZooKeeper's `zkCli`.
//!
//! A KV node runs each command in its own session, so the commands work with both Nookeeper and ZooKeeper.

mod create;
mod data;
mod events;
mod read;
mod status;
mod watch;
mod write;
pub mod znode;

use clap::Subcommand;
use kv_cli_runtime::{CliError, Exit};

use crate::connection::ConnectOptions;
use crate::output::Output;

#[derive(Subcommand, Debug)]
pub enum Coord {
    Ls(read::Ls),
    Get(read::Get),
    Set(write::Set),
    Create(create::Create),
    Delete(write::Delete),
    Watch(watch::Watch),
    Status(status::Status),
}

impl Coord {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        match self {
            Coord::Ls(ls) => ls.run(connection, output).await,
            Coord::Get(get) => get.run(connection, output).await,
            Coord::Set(set) => set.run(connection, output).await,
            Coord::Create(create) => create.run(connection, output).await,
            Coord::Delete(delete) => delete.run(connection, output).await,
            Coord::Watch(watch) => watch.run(connection, output).await,
            Coord::Status(status) => status.run(connection, output).await,
        }
    }
}
