//! What the benchmarks with a temporary cluster share.

use std::path::{Path, PathBuf};

use clap::Args;
use kv_client::Client;
use kv_core::id::NodeId;
use kv_wire::report::{Inspect, Inspection};
use tempfile::TempDir;

use crate::BenchError;
use crate::driver::Interface;
use crate::nodes::Nodes;

#[derive(Args)]
pub struct CommonArgs {
    /// Data directory, on the disk to measure [default: the system's temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print JSON instead of a table
    #[arg(long)]
    pub json: bool,
}

impl CommonArgs {
    pub fn dir(&self) -> Option<&Path> {
        self.dir.as_deref()
    }
}

impl Nodes {
    pub fn resp_addresses(&self) -> Vec<String> {
        self.addresses().iter().map(|node| self.address_for(Interface::Resp, node)).collect()
    }
}

pub fn temporary_directory(below: Option<&Path>) -> Result<TempDir, BenchError> {
    let below = below.map_or_else(std::env::temp_dir, PathBuf::from);
    TempDir::with_prefix_in("kv-bench-", below).map_err(BenchError::io("create a temporary directory"))
}

/// Reads one of the counters of `kv-cli stats`.
pub async fn counter(client: &Client, node: NodeId, name: &str) -> Result<u64, BenchError> {
    let Inspection::Stats(stats) = client.inspect(node, Inspect::Stats).await? else {
        return Err(unexpected_response());
    };
    stats.counters.iter().find(|(counter, _)| counter == name).map(|(_, count)| *count).ok_or_else(unexpected_response)
}

pub fn unexpected_response() -> BenchError {
    BenchError::Cluster("unexpected response from a node".into())
}
