//! Assigns keys to fjall's keyspaces: one for each pattern of writes.
//!
//! The released [`Space`] cannot gain variants, so the keys of [`Space::Meta`] are divided by their prefixes.
//! `docs/internals/formats.md` lists them. Fjall fixes a keyspace's options when it creates it, so a keyspace of an
//! older store keeps the options of its release.

use std::sync::Arc;

use ::fjall::compaction::Leveled;
use ::fjall::config::{CompressionPolicy, PartitioningPolicy};
use ::fjall::{CompressionType, KeyspaceCreateOptions};

use crate::Space;

const PAGES: &[u8] = b"pages/";
const REAP_QUEUE: &[u8] = b"reap/";
const CHANGE_LOG: &[u8] = b"changes/";
pub(crate) const GROUPS: &[u8] = b"groups/";
/// The prefixes of all keys that do not belong in [`Tree::Meta`].
pub(super) const MOVED_PREFIXES: [&[u8]; 4] = [CHANGE_LOG, GROUPS, PAGES, REAP_QUEUE];
/// A group's ID and a replica's incarnation precede the kind of a key.
const GROUP_KIND_AT: usize = GROUPS.len() + 2 * size_of::<u64>();
const GROUP_DATA: u8 = b'd';

/// A keyspace. Each is an LSM tree with its own memtables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tree {
    Objects,
    Hints,
    Meta,
    /// The pages of collections in ordinary buckets.
    Pages,
    /// The records and pages of transactional buckets.
    Records,
    /// The reap queue, the change logs and the Raft logs, which are appended to and truncated.
    Queues,
}

impl Tree {
    /// In the order of creation, which determines the directory names.
    pub const ALL: [Tree; 6] = [Tree::Objects, Tree::Hints, Tree::Meta, Tree::Pages, Tree::Records, Tree::Queues];
    /// The keyspaces that data directory format 4 adds.
    pub const ADDED: [Tree; 3] = [Tree::Pages, Tree::Records, Tree::Queues];

    pub fn name(self) -> &'static str {
        match self {
            Tree::Objects => "objects",
            Tree::Hints => "hints",
            Tree::Meta => "meta",
            Tree::Pages => "pages",
            Tree::Records => "records",
            Tree::Queues => "queues",
        }
    }

    /// The keyspace of a key.
    pub fn of(space: Space, key: &[u8]) -> Tree {
        match space {
            Space::Objects => Tree::Objects,
            Space::Hints => Tree::Hints,
            Space::Meta if key.starts_with(PAGES) => Tree::Pages,
            Space::Meta if key.starts_with(GROUPS) && key.get(GROUP_KIND_AT) == Some(&GROUP_DATA) => Tree::Records,
            Space::Meta if [CHANGE_LOG, GROUPS, REAP_QUEUE].iter().any(|prefix| key.starts_with(prefix)) => {
                Tree::Queues
            }
            Space::Meta => Tree::Meta,
        }
    }

    /// The keyspaces that may have keys with this prefix.
    pub fn of_prefix(space: Space, prefix: &[u8]) -> impl Iterator<Item = Tree> + use<> {
        let own = Tree::of(space, prefix);
        let has_groups = GROUPS.starts_with(prefix) || prefix.starts_with(GROUPS) && prefix.len() <= GROUP_KIND_AT;
        let others = [
            (Tree::Pages, PAGES.starts_with(prefix)),
            (Tree::Records, has_groups),
            (Tree::Queues, has_groups || REAP_QUEUE.starts_with(prefix) || CHANGE_LOG.starts_with(prefix)),
        ];
        let others =
            others.into_iter().filter(move |(tree, may_have)| space == Space::Meta && *may_have && *tree != own);
        std::iter::once(own).chain(others.map(|(tree, _)| tree))
    }
}

/// The options of a new keyspace. The engine rotates its memtables and runs its compactions by limits that can change,
/// so fjall's own limits are out of reach.
pub(super) fn options() -> KeyspaceCreateOptions {
    let never = Leveled::default().with_l0_threshold(u8::MAX).with_table_target_size(1 << 50);
    // A table's whole filter or index takes up to a megabyte, which a cache miss would have to read. The filters
    // of level 0 stay in memory.
    KeyspaceCreateOptions::default()
        .max_memtable_size(1 << 30)
        .compaction_strategy(Arc::new(never))
        .data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
        .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_prefix_of_a_key_leads_to_its_keyspace() {
        for (key, tree) in [
            (&b"pages/x"[..], Tree::Pages),
            (b"changes/x", Tree::Queues),
            (b"reap/x", Tree::Queues),
            (b"groups/1234567812345678l1", Tree::Queues),
            (b"groups/1234567812345678d1", Tree::Records),
            (b"group-identities/1", Tree::Meta),
            (b"reaped", Tree::Meta),
        ] {
            assert_eq!(Vec::from_iter(Tree::of_prefix(Space::Meta, key)), [tree]);
            for prefix in (0..=key.len()).map(|length| &key[..length]) {
                assert_eq!(
                    Tree::of_prefix(Space::Meta, prefix).filter(|other| *other == tree).count(),
                    1,
                    "{prefix:?}"
                );
            }
        }
    }
}
