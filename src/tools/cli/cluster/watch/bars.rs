//! Shows rebalance progress as terminal progress bars.

use std::collections::BTreeMap;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget};
use kv_cli_runtime::{progress_style, text};
use kv_core::id::StoreId;
use kv_wire::change::StoreProgress;

use super::snapshot::Snapshot;
use super::transfers::speed;
use crate::rebalance::summary;

const WAITS_SHOWN: usize = 4;

/// One bar for the whole rebalance, up to two per store, and the wait reasons below them.
pub struct Bars {
    all: MultiProgress,
    total: ProgressBar,
    stores: BTreeMap<(StoreId, bool), ProgressBar>,
    waits: ProgressBar,
}

impl Bars {
    pub fn new() -> Bars {
        let all = MultiProgress::with_draw_target(ProgressDrawTarget::stdout());
        let total = all.add(ProgressBar::new(0).with_style(progress_style("{prefix}\n{wide_bar} {pos}/{len}\n{msg}")));
        let waits = all.add(ProgressBar::new(0).with_style(progress_style("{msg}")));
        Bars { all, total, stores: BTreeMap::new(), waits }
    }

    pub fn show(&mut self, snapshot: &Snapshot) {
        let change = &snapshot.change;
        let left: String = snapshot.estimates().map(|estimate| format!(", {estimate}")).collect();
        let message = format!("{}, {}", summary::describe(change), summary::origin(change));
        self.total.set_prefix(text::line(&message).into_owned());
        self.total.set_length(u64::from(summary::total(&change.phases)));
        self.total.set_position(u64::from(change.phases.done));
        self.total.set_message(format!("ring epoch {}{left}", change.epoch));
        for StoreProgress { store, node, is_live, arrived, drained } in &change.stores {
            let down = if *is_live { "" } else { ", down" };
            let speed = snapshot.transfers.get(node).and_then(speed).unwrap_or_default();
            self.grow((*store, true), &format!("node {node} receives{down}"), *arrived, &speed);
            self.grow((*store, false), &format!("node {node} drains{down}"), *drained, "");
        }
        let mut waits: Vec<_> = snapshot.waits.iter().map(|reason| text::line(reason)).collect();
        if waits.len() > WAITS_SHOWN {
            waits.truncate(WAITS_SHOWN);
            waits.push("...".into());
        }
        self.waits.set_message(waits.join("\n"));
    }

    fn grow(&mut self, of: (StoreId, bool), prefix: &str, (done, all): (u32, u32), message: &str) {
        if all == 0 {
            return;
        }
        let bar = self.stores.entry(of).or_insert_with(|| {
            let bar = ProgressBar::new(0).with_style(progress_style("{prefix:24} {wide_bar} {pos:>6}/{len} {msg}"));
            self.all.insert_before(&self.waits, bar)
        });
        bar.set_prefix(prefix.to_string());
        bar.set_length(u64::from(all));
        bar.set_position(u64::from(done));
        bar.set_message(message.to_string());
    }
}

impl Drop for Bars {
    fn drop(&mut self) {
        // Clearing fails only if the terminal is gone.
        let _ = self.all.clear();
    }
}
