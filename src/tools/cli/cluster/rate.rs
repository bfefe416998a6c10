//! `kv-cli cluster rate`: shows or changes the rate limits of transfers and anti-entropy.

use std::num::NonZeroU64;
use std::str::FromStr;

use clap::Args;
use kv_admin::Tree;
use kv_cli_runtime::{CliError, Exit};
use kv_coordination::registry::RateLimits;
use kv_core::bucket::parse_size;
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::table::bytes;

const AFTER_HELP: &str = "\
A limit applies to each node, also to the work that is running, and lasts across restarts. It replaces bytes_per_s_max \
in the nodes' configuration until it is set to default.

Examples:
  kv-cli cluster rate
  kv-cli cluster rate --transfer 200MiB
  kv-cli cluster rate --transfer default --anti-entropy default";

/// Show or change the rate limits of rebalancing and repair
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Rate {
    /// Bytes per second for joins, rebuilds and Raft snapshots, such as 200MiB, or default
    #[arg(long, value_name = "RATE")]
    transfer: Option<Limit>,
    /// Bytes per second for anti-entropy, or default
    #[arg(long, value_name = "RATE")]
    anti_entropy: Option<Limit>,
}

/// `None` means the configured limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Limit(Option<NonZeroU64>);

impl FromStr for Limit {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Limit, Self::Err> {
        match parse_size(text.strip_suffix("/s").unwrap_or(text)) {
            Some(rate) if (16 << 10..=1 << 40).contains(&rate) => Ok(Limit(NonZeroU64::new(rate))),
            _ if text.eq_ignore_ascii_case("default") => Ok(Limit(None)),
            _ => Err("expected a number with a unit, from 16KiB to 1TiB, or default"),
        }
    }
}

impl Rate {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let tree = Tree { client: &client, sync: true };
        let mut record = tree.read::<RateLimits>(RateLimits::PATH).await?.unwrap_or_default();
        let old = record.value;
        let new = RateLimits {
            transfer_bytes_per_s: self.transfer.map_or(old.transfer_bytes_per_s, |limit| limit.0),
            anti_entropy_bytes_per_s: self.anti_entropy.map_or(old.anti_entropy_bytes_per_s, |limit| limit.0),
        };
        record.value = new;
        if new != old && !tree.write(RateLimits::PATH, &mut record).await? {
            return Err(CliError::Usage(
                "not applied, because another client has just changed the limits; retry".into(),
            ));
        }
        if output.is_json() {
            output.json(&json!(new));
            return Ok(Exit::Done);
        }
        for (name, limit) in [("transfer", new.transfer_bytes_per_s), ("anti-entropy", new.anti_entropy_bytes_per_s)] {
            match limit {
                Some(limit) => output.line(format_args!("{name}: {}/s per node", bytes(limit.get()))),
                None => output.line(format_args!("{name}: as configured on each node")),
            }
        }
        Ok(Exit::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_rate_or_default() {
        for (text, rate) in [("64MiB", 64 << 20), ("5 mb/s", 5_000_000), ("Default", 0)] {
            assert_eq!(text.parse(), Ok(Limit(NonZeroU64::new(rate))));
        }
        for wrong in ["", "0", "200", "-1MiB", "2TiB", "fast"] {
            assert!(wrong.parse::<Limit>().is_err(), "{wrong}");
        }
    }
}
