//! The advice for a node that has met a bug, in `kv-cli status` and the web console.

use kv_core::database::database_number;
use kv_core::id::NodeId;
use kv_wire::index::PausedIndex;

use crate::advice::Advice;
use crate::advice::format::{count, quoted};

pub fn advise_on_panics(node: NodeId, panics: u64) -> Advice {
    Advice {
        summary: format!("Node {node} has had {} since it started.", count(panics, "internal error")),
        details: vec![
            "Each has failed one request, or left one document out of a search index. Please report the lines of \
             kv::containment in the node's log as a bug."
                .into(),
        ],
        commands: vec![],
    }
}

pub fn advise_on_paused_index(node: NodeId, PausedIndex { bucket, name }: &PausedIndex) -> Advice {
    let database = database_number(bucket.as_bytes()).filter(|database| *database > 0);
    let select = database.map(|number| format!(" -n {number}")).unwrap_or_default();
    Advice {
        summary: format!("Node {node} has paused the index {name} of bucket {bucket}."),
        details: vec![
            "The node ended three times while it indexed the same document, so it neither builds nor searches that \
             index. Please report the end of each run's log as a bug, and drop the index. Its documents remain."
                .into(),
        ],
        commands: vec![format!("redis-cli{select} FT.DROPINDEX {}", quoted(name))],
    }
}
