//! `maxmemory` in `CONFIG` and `INFO`.
//!
//! They describe the limit that all databases share, if there can be one, and otherwise that of the selected database.

use std::fmt::Write;

use kv_core::bucket::{MemoryPolicy, PropertyChanges};
use kv_node::stats::storage::resident_and_peak_bytes;
use kv_transactions::Transactions;

use super::parameter::{Change, Parameter, invalid};
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::{Client, memory};

const LIMIT: &str = "maxmemory";
const POLICY: &str = "maxmemory-policy";

pub const PARAMETERS: &[Parameter] = &[
    Parameter { name: LIMIT, get: |session| Limit::of(&session.client).max_bytes.to_string(), set: Some(set_limit) },
    Parameter { name: POLICY, get: |session| Limit::of(&session.client).policy, set: Some(set_policy) },
];

struct Limit {
    /// Zero means none.
    max_bytes: u64,
    policy: String,
    is_shared: bool,
}

impl Limit {
    fn of(client: &Client) -> Limit {
        let view = client.node().ring.load();
        if client.shares_configuration() || view.buckets.shares_limit(&client.bucket) {
            let databases = view.buckets.databases();
            let policy = databases.maxmemory_policy.to_string();
            return Limit { max_bytes: databases.maxmemory.unwrap_or(0), policy, is_shared: true };
        }
        let (max_bytes, policy) = client.memory_limit();
        Limit { max_bytes, policy: policy.into(), is_shared: false }
    }
}

/// Whether this argument of `CONFIG SET` raises or removes `maxmemory`.
pub fn raises_limit(session: &Session, name: &str, value: &[u8]) -> bool {
    let current = Limit::of(&session.client).max_bytes;
    let new = str::from_utf8(value).ok().and_then(memory::parse_size);
    name == LIMIT && current > 0 && new.is_some_and(|new| new == 0 || new > current)
}

fn set_limit(session: &Session, value: &str) -> CommandResult<Change> {
    let max_bytes = memory::parse_size(value).ok_or_else(|| invalid(LIMIT, "argument must be a memory value"))?;
    let is_current = max_bytes == Limit::of(&session.client).max_bytes;
    let value = if max_bytes == 0 { "none".into() } else { max_bytes.to_string() };
    change(&session.client, LIMIT, &value, is_current)
}

fn set_policy(session: &Session, value: &str) -> CommandResult<Change> {
    let unknown = || invalid(POLICY, &format!("argument(s) must be one of the following: {}", MemoryPolicy::names()));
    let policy = MemoryPolicy::named(value).ok_or_else(unknown)?;
    let client = &session.client;
    change(client, POLICY, value, policy.to_string() == Limit::of(client).policy)
}

/// `is_current` matters only where the parameter cannot be changed.
fn change(client: &Client, name: &str, value: &str, is_current: bool) -> CommandResult<Change> {
    if !client.shares_configuration() {
        return if is_current { Ok(Box::pin(async { Ok(()) })) } else { Err(not_settable(client, name)) };
    }
    let mut changes = PropertyChanges::default();
    changes.add(&name.replace('-', "_"), value).map_err(|error| invalid(name, &error.to_string()))?;
    let all = Transactions::of(client.node())?;
    Ok(Box::pin(async move { Ok(all.configure_databases(&changes).await?) }))
}

fn not_settable(client: &Client, name: &str) -> CommandError {
    let advice = match client.channel.shared.standalone {
        Some(_) => "each database still has its own limit, and the log says why. Until then, use",
        None => "use",
    };
    invalid(name, &format!("{advice} `kv-cli bucket set`, which sets max_bytes and eviction"))
}

/// Alerts divide `used_memory` by `maxmemory`, so if there is a limit, `used_memory` is the size that it applies to.
pub async fn info_section(client: &Client) -> String {
    let node = client.node();
    let limit = Limit::of(client);
    let sizes = resident_and_peak_bytes();
    let resident = sizes.map_or(0, |(resident, _)| resident);
    let (used, peak) = if limit.max_bytes == 0 {
        (resident, sizes.map(|(_, peak)| peak.max(resident)))
    } else if limit.is_shared {
        let used = memory::totals(node, |bucket| node.ring.load().buckets.shares_limit(bucket)).await.bytes;
        (used, Transactions::of(node).ok().map(|all| all.database_bytes_peak(used)))
    } else {
        // No node records the peak of a single bucket.
        (node.limited_bytes(&client.bucket).await, None)
    };
    let mut text = String::from("# Memory\r\n");
    let sizes = [
        ("used_memory", Some(used)),
        ("used_memory_rss", Some(resident)),
        ("used_memory_peak", peak),
        ("maxmemory", Some(limit.max_bytes)),
    ];
    for (name, bytes) in sizes {
        if let Some(bytes) = bytes {
            _ = write!(text, "{name}:{bytes}\r\n{name}_human:{}\r\n", human(bytes));
        }
    }
    _ = write!(text, "maxmemory_policy:{}\r\n", limit.policy);
    if let Some(peak) = peak {
        _ = write!(text, "used_memory_peak_perc:{:.2}%\r\n", 100.0 * ratio(used, peak));
    }
    _ = write!(text, "mem_fragmentation_ratio:{:.2}\r\n", ratio(resident, used));
    _ = write!(text, "mem_fragmentation_bytes:{}\r\n", i128::from(resident) - i128::from(used));
    text
}

/// Monitoring cannot parse an infinite value.
fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 1.0 } else { part as f64 / whole as f64 }
}

fn human(bytes: u64) -> String {
    let unit = [("T", 40), ("G", 30), ("M", 20), ("K", 10)].into_iter().find(|(_, shift)| bytes >> shift > 0);
    match unit {
        Some((unit, shift)) => format!("{:.2}{unit}", bytes as f64 / (1u64 << shift) as f64),
        None => format!("{bytes}B"),
    }
}
