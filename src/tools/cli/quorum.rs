//! Advice for a single-key request that failed because its quorum cannot be met.
//!
//! The advice is computed from the options in effect, including the bucket's defaults, so it never suggests an option
//! that already applies.

use kv_cli_runtime::{CliError, Name};
use kv_client::{ClientError, Failure, QuorumSize};
use kv_core::bucket::Buckets;
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::request::Kind;
use kv_wire::report::RingReport;

use crate::options::{KeyOptions, WriteOptions};
use crate::table::list;

/// The key and quorum options of a request, as given on the command line.
pub struct QuorumRequest<'a> {
    pub key: &'a Name,
    pub options: &'a KeyOptions,
    pub n: Option<u8>,
    /// R or W.
    pub replicas: Option<QuorumSize>,
    /// PR or PW.
    pub primaries: Option<QuorumSize>,
}

impl<'a> QuorumRequest<'a> {
    pub fn of_write(key: &'a Name, options: &'a WriteOptions) -> QuorumRequest<'a> {
        QuorumRequest { key, options: &options.keyed, n: options.n, replicas: options.w(), primaries: options.pw }
    }

    /// Adds advice to a quorum failure that had no effect. Other errors are returned unchanged.
    pub fn advise(&self, error: ClientError, report: &RingReport, cluster: &str) -> CliError {
        let ClientError::Failure(Failure::QuorumNotMet { kind, got, missing, unleased, applied: false, .. }) = &error
        else {
            return error.into();
        };
        let mut lines = vec![];
        if !missing.is_empty() {
            lines.push(format!("Down or unavailable: {}. See `kv-cli{cluster} status`.", nodes(missing)));
        }
        if !unleased.is_empty() {
            lines.push(format!("Without a lease: {}. See `kv-cli{cluster} coord status --all`.", nodes(unleased)));
        }
        let mut choices = vec!["Retry when the nodes have recovered".to_string()];
        choices.extend(self.alternatives(report, *kind, *got, missing, unleased));
        lines.push(format!("{}.", choices.join(", or ")));
        CliError::Advised { error, advice: lines.join("\n") }
    }

    /// Lists the changes to the request that let it succeed with the nodes that are available.
    fn alternatives(
        &self,
        report: &RingReport,
        kind: Kind,
        got: u8,
        missing: &[NodeId],
        unleased: &[NodeId],
    ) -> Vec<String> {
        let ring = &report.ring;
        let options = self.options;
        let buckets = Buckets::resolve(report.buckets.settings.clone());
        let bucket = buckets.settings(options.bucket().as_ref());
        let n = self.n.or(bucket.n).map_or(ring.replication, |n| n.min(ring.replication));
        if bucket.transactions {
            let weaker = match kind {
                Kind::Read => Some("accept a possibly stale value with --r 1".into()),
                Kind::Write => (got > n / 2).then(|| format!("accept a weaker guarantee with --w {got}")),
            };
            return Vec::from_iter(weaker);
        }
        let (flag, replicas, primaries) = match kind {
            Kind::Read => ('r', bucket.r, bucket.pr),
            Kind::Write => ('w', bucket.w, bucket.pw),
        };
        let replicas = usize::from(self.replicas.unwrap_or(replicas).of(n));
        let primaries = usize::from(self.primaries.unwrap_or(primaries).of(n));

        let partition = ring.partition_of(&Key::new(options.bucket(), self.key.clone()));
        let assigned = ring.owners(partition).len().min(n.into());
        let up = assigned.saturating_sub(missing.len());
        let leased = up.saturating_sub(unleased.len());
        // Under --strict only primaries with a lease count. Otherwise `got` may also include fallbacks.
        let stays_strict = options.strict && leased > 0;
        let available = if stays_strict { leased } else { up.max(got.into()) };

        let mut changes = vec![];
        if replicas > available {
            changes.push(format!("--{flag} {available}"));
        }
        if primaries > leased {
            changes.push(format!("--p{flag} {leased}"));
        }
        if options.strict && !stays_strict {
            changes.push("no --strict".into());
        }
        let mut alternatives = vec![];
        if available > 0 && !changes.is_empty() {
            alternatives.push(format!("accept a weaker guarantee with {}", changes.join(" and ")));
        }
        let forbids_fallbacks = !options.strict && !options.sloppiness().unwrap_or(bucket.sloppy);
        let fallbacks = ring.members().len().saturating_sub(assigned);
        if forbids_fallbacks && primaries <= leased && (up + 1..=up + fallbacks).contains(&replicas) {
            let instead = if options.no_sloppy { " instead of --no-sloppy" } else { "" };
            alternatives.push(format!("allow fallback nodes with --sloppy{instead}"));
        }
        alternatives
    }
}

fn nodes(nodes: &[NodeId]) -> String {
    format!("node{} {}", if nodes.len() == 1 { "" } else { "s" }, list(nodes))
}
