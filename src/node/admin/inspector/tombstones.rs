//! Counts the tombstones and expiring values that have not been purged yet.

use std::sync::Arc;

use actix::prelude::*;
use bytes::Bytes;
use kv_core::reap::queue::{self, Entry};
use kv_storage::Space;
use kv_wire::report::{Inspection, ReapReport, TombstonesReport};

use super::{Inspector, InspectorParts, ask};
use crate::repair::reap::messages::ReportReaping;
use crate::stats::Counter;

/// Queue entries read before yielding to the event loop.
const SCAN: usize = 1024;

impl Inspector {
    pub(super) fn tombstones(&self, bucket: Option<Bytes>) -> ResponseFuture<Inspection> {
        let parts = self.parts.clone();
        let reaping = ask(self.reaper.clone(), ReportReaping);
        Box::pin(async move { Inspection::Tombstones(Box::new(count(parts, bucket, reaping.await).await)) })
    }
}

async fn count(parts: Arc<InspectorParts>, bucket: Option<Bytes>, reaping: ReapReport) -> TombstonesReport {
    let mut report = TombstonesReport {
        node: Some(parts.config.node.id),
        grace_ms: parts.config.node.reap.grace_ms,
        reaped: parts.stats.counted(Counter::TombstonesReaped),
        pruned: parts.stats.counted(Counter::ContextEntriesPruned),
        reaping,
        bucket,
        ..TombstonesReport::default()
    };
    let (now_ms, mut after) = (parts.env.wall_ms(), None);
    loop {
        let page =
            parts.engine.scan_page(Space::Queues, queue::all(), after.as_deref(), SCAN).unwrap_or_else(|error| {
                log::error!("cannot read the tombstone queue: {error}");
                Default::default()
            });
        let entries = page.entries.iter().filter_map(|(key, value)| Entry::decode(key, value));
        entries.for_each(|entry| add(&mut report, &entry, now_ms));
        after = page.next;
        if after.is_none() {
            return report;
        }
        tokio::task::yield_now().await;
    }
}

fn add(report: &mut TombstonesReport, entry: &Entry, now_ms: u64) {
    let is_asked_for = |bucket: &Bytes| entry.name().is_some_and(|(_, key)| key.bucket == *bucket);
    if !report.bucket.as_ref().is_none_or(is_asked_for) {
        return;
    }
    match (entry.expires, entry.since_ms > now_ms) {
        (true, true) => return report.expiring += 1,
        (true, false) => report.expired += 1,
        (false, _) => report.tombstones += 1,
    }
    let counted_ms = now_ms.saturating_sub(entry.since_ms);
    report.due += u64::from(counted_ms >= report.grace_ms);
    report.oldest_ms = report.oldest_ms.max(Some(counted_ms));
}
