//! Shows repair progress as one terminal progress bar per node.

use std::collections::BTreeMap;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget};
use kv_cli_runtime::progress_style;
use kv_core::id::NodeId;

use super::progress::RepairProgress;
use crate::table::bytes;

pub struct Bars {
    all: MultiProgress,
    nodes: BTreeMap<NodeId, ProgressBar>,
}

impl Bars {
    pub fn new() -> Bars {
        Bars { all: MultiProgress::with_draw_target(ProgressDrawTarget::stdout()), nodes: BTreeMap::new() }
    }

    pub fn show(&mut self, progress: &RepairProgress) {
        for (node, report) in progress.reports() {
            let bar = self.nodes.entry(node).or_insert_with(|| {
                let style = progress_style("{prefix:10} {wide_bar} {pos:>6}/{len} {msg}");
                self.all.add(ProgressBar::new(0).with_style(style))
            });
            bar.set_prefix(format!("node {node}"));
            bar.set_length(report.pairs);
            bar.set_position(report.done);
            bar.set_message(format!("{} in, {} out, {}", report.received, report.sent, bytes(report.bytes)));
        }
    }
}

impl Drop for Bars {
    fn drop(&mut self) {
        // Clearing fails only if the terminal is gone.
        let _ = self.all.clear();
    }
}
