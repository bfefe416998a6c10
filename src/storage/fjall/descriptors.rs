//! The engine's shares of the limit on open files. The listeners leave half of a low limit to the rest of the node.

use rustix::process::{Resource, getrlimit};

/// The size of the descriptor cache, which `lsm-tree` and `table_reader.rs` share.
pub(super) fn for_tables() -> usize {
    (file_limit() / 8).clamp(1, 900) as usize
}

/// How many files `disposal.rs` keeps open.
pub(super) fn for_disposal() -> usize {
    (file_limit() / 16).min(64) as usize
}

/// How many new tables of one keyspace `writeback.rs` follows.
pub(super) fn for_writeback() -> usize {
    (file_limit() / 64).min(32) as usize
}

fn file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use lsm_tree::{AbstractTree, SeqNo};
    use rustix::process::{Rlimit, setrlimit};

    use super::super::tests::{flush, open};
    use super::*;
    use crate::{Batch, Engine, Space};

    #[test]
    fn a_store_can_have_more_tables_than_the_file_limit() {
        const IS_CHILD: &str = "KV_LOW_FILE_LIMIT";
        const FILE_LIMIT: u8 = 100;
        // The limit would affect the other tests of this process.
        if std::env::var_os(IS_CHILD).is_none() {
            let mut child = Command::new(std::env::current_exe().unwrap());
            let output = child.arg("more_tables_than_the_file_limit").env(IS_CHILD, "1").output().unwrap();
            let stdout = String::from_utf8_lossy(&output.stdout);
            return assert!(stdout.contains("ok. 1 passed"), "{stdout}");
        }
        setrlimit(Resource::Nofile, Rlimit { current: Some(FILE_LIMIT.into()), ..getrlimit(Resource::Nofile) })
            .unwrap();
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let mut batch = Batch::default();
        for key in 0..FILE_LIMIT + 10 {
            batch.put(Space::Objects, vec![key], vec![key; 10_000]);
        }
        engine.apply(batch).unwrap();
        flush(&engine, Space::Objects);
        let lsm = &engine.store.keyspace(Space::Objects).tree;
        lsm.major_compact(1, SeqNo::MAX).unwrap();
        engine.store.refresh();
        assert!(lsm.table_count() > FILE_LIMIT.into());
        for key in 0..FILE_LIMIT + 10 {
            engine.try_get(Space::Objects, &[key]);
            assert_eq!(engine.get(Space::Objects, &[key]).unwrap().unwrap()[0], key);
        }
    }
}
