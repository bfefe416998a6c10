//! Log filtering and formatting. Each line has a timestamp, level, node ID, target and message.

use std::env;
use std::io::Write;

use clap::ValueEnum;
use env_logger::Builder;
use kv_core::id::NodeId;
use kv_node::cluster::bootstrap::learned_id;
use log::{LevelFilter, Record};
use serde::Serialize;

/// The filter if `RUST_LOG` is unset. It hides routine messages from the storage, HTTP and Raft libraries.
const FILTER_DEFAULT: &str = "info,fjall=warn,lsm_tree=warn,tracing=warn,openraft=error";

/// Targets that are off unless `RUST_LOG` names their library. openraft logs an unreachable or not yet started member
/// several times a second, while [`kv_node::actors::connection_pool`] logs it once and [`kv_coordination::nookeeper`]
/// logs lasting problems. openraft also logs each call that is cancelled or meets a stopped replica.
/// The HTTP server logs malformed client requests as its own errors. `lsm-tree` takes a postponed compaction for a
/// failed one, and the engine logs the real failures.
const NOISY_TARGETS: [&str; 5] =
    ["openraft::raft", "openraft::replication", "openraft::core::raft_core", "actix_http::h1", "lsm_tree::compaction"];

/// Prefixes of the log targets in this program.
const TARGET_PREFIXES: [&str; 10] =
    ["kv", "actix", "fjall", "lsm_tree", "mio", "openraft", "redb", "tokio", "tracing", "zookeeper_client"];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum LogFormat {
    /// One line of text per message
    #[default]
    Text,
    /// One JSON object per line, with time, level, node, target and message
    Json,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    level: &'a str,
    node: u32,
    target: &'a str,
    message: String,
}

impl Line<'_> {
    fn json(time: String, node: NodeId, record: &Record) -> String {
        let (level, target, message) = (record.level().as_str(), record.target(), record.args().to_string());
        let line = Line { time, level, node: node.0, target, message };
        serde_json::to_string(&line).expect("strings and integers always serialize")
    }
}

/// Starts logging to standard error. Each line includes the node ID so that logs can be merged. A node without a
/// `configured` ID logs as node 0 until it has learned its own. `RUST_LOG` overrides `filter`, which may be empty.
pub fn start(configured: NodeId, format: LogFormat, filter: &str) {
    let wanted = env::var("RUST_LOG").ok().filter(|wanted| !wanted.is_empty()).unwrap_or_else(|| filter.into());
    let (filter, unknown) = validate(&wanted);
    Builder::new()
        .parse_filters(&filter)
        .parse_write_style(&env::var("RUST_LOG_STYLE").unwrap_or_default())
        .format(move |line, record| {
            let (time, node) = (line.timestamp_millis(), learned_id().unwrap_or(configured));
            if format == LogFormat::Json {
                return writeln!(line, "{}", Line::json(time.to_string(), node, record));
            }
            let level = record.level();
            let style = line.default_level_style(level);
            writeln!(line, "{time} {style}{level:<5}{style:#} n{node} {}: {}", record.target(), record.args())
        })
        .init();
    crate::tracing_events::forward_to_log();
    for part in unknown {
        log::error!(
            "RUST_LOG: ignoring '{part}': expected a level (off, error, warn, info, debug or trace) or a module filter \
             such as kv::node=debug"
        );
    }
}

/// Returns the directives of a filter, without its optional `/text` suffix.
fn directives(filter: &str) -> impl Iterator<Item = &str> {
    filter.split('/').take(1).flat_map(|parts| parts.split(',')).map(str::trim).filter(|part| !part.is_empty())
}

/// Returns the effective filter and the invalid directives. The default applies if no directive is valid. Validation
/// matters because env_logger takes a misspelled level for a module name and silences everything else.
fn validate(filter: &str) -> (String, Vec<&str>) {
    let text = filter.split_once('/').map(|(_, text)| text);
    let (known, unknown): (Vec<&str>, Vec<&str>) = directives(filter).partition(|part| match part.split_once('=') {
        Some((_, level)) => level.trim().parse::<LevelFilter>().is_ok(),
        None => part.parse::<LevelFilter>().is_ok() || TARGET_PREFIXES.iter().any(|target| part.starts_with(target)),
    });
    let mut known: String = if known.is_empty() { FILTER_DEFAULT.into() } else { known.join(",") };
    // The manual writes the crate `kv_node` as `kv::node`, like the targets `kv::audit` and `kv::containment`.
    known = known.replace("kv::node", "kv_node");
    for target in NOISY_TARGETS {
        let library = target.split("::").next().unwrap_or(target);
        if !directives(filter).any(|part| part.starts_with(library)) {
            known += &format!(",{target}=off");
        }
    }
    (text.map_or(known.clone(), |text| format!("{known}/{text}")), unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_directives_are_dropped_and_returned() {
        const OTHERS: &str = "actix_http::h1=off,lsm_tree::compaction=off";
        let but_repeating = |filter: &str| {
            format!("{filter},openraft::raft=off,openraft::replication=off,openraft::core::raft_core=off,{OTHERS}")
        };
        let default = || but_repeating(FILTER_DEFAULT);
        for (filter, expected, unknown) in [
            ("", default(), &[][..]),
            (" ", default(), &[]),
            ("verbose", default(), &["verbose"]),
            ("warning, kv::node=debug", but_repeating("kv_node=debug"), &["warning"]),
            ("kv::node=loud,WARN", but_repeating("WARN"), &["kv::node=loud"]),
            ("kv::node,rustls=info,off/k", but_repeating("kv_node,rustls=info,off") + "/k", &[]),
            ("error,openraft=warn", format!("error,openraft=warn,{OTHERS}"), &[]),
        ] {
            assert_eq!(validate(filter), (expected, unknown.to_vec()), "{filter}");
        }
    }

    #[test]
    fn a_json_line_escapes_its_message() {
        let record =
            Record::builder().level(log::Level::Warn).target("kv::node").args(format_args!("a \"b\"\nc")).build();
        let line = Line::json("2026-01-01T00:00:00.000Z".into(), NodeId(2), &record);
        assert_eq!(
            line,
            r#"{"time":"2026-01-01T00:00:00.000Z","level":"WARN","node":2,"target":"kv::node","message":"a \"b\"\nc"}"#
        );
    }
}
