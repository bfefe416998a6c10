//! The keys of the state's map. Each starts with a *namespace* and the byte of its kind. `FLUSHDB` moves on to the next
//! namespace, and each replica deletes the earlier ones in the background.
//!
//! | kind | rest of the key | value |
//! |---|---|---|
//! | `k` | partition, name | a record. Listings and backups need this order. |
//! | `p` | tree, slot | a page of a collection or of a large string |
//! | `x` | expiry time, name | a placeholder |
//! | `d` | the prefix of a discarded tree's pages | the last page that has been deleted |
//! | `d` | the key of a discarded branch page | the page's hash |
//! | `s` | name | the progress of restoring a large collection |
//! | `f` | nothing | the command that has flushed the namespace. Only the log keeps it, for archives. |
//! | `i` | see [`super::indexes`] | the definitions and entries of search indexes |
//! | `r` | origin, slot | the replies to a request. These are in the last namespace, which is never flushed. |
//! | `c` | nothing | the last step that a child of a resharding has taken, also in the last namespace |
//! | `l` | nothing | the locks of [transfers](crate::transfers), also in the last namespace |
//! | `t` | the ID of a transfer | its receipt, also in the last namespace |

use bytes::Bytes;
use kv_core::id::{Partition, StoreId};

pub const RECORD: u8 = b'k';
const PAGE: u8 = b'p';
pub const EXPIRY: u8 = b'x';
pub const DISCARDED: u8 = b'd';
pub const INDEX: u8 = b'i';
const FLUSH: u8 = b'f';
const STAGED: u8 = b's';
const REPLIES: u8 = b'r';
const COPY_POSITION: u8 = b'c';
const LOCKS: u8 = b'l';
const RECEIPT: u8 = b't';
pub const REPLY_NAMESPACE: u64 = u64::MAX;

/// A namespace and a kind.
pub type Section = [u8; 9];

const RECORD_PREFIX_BYTES: usize = size_of::<Section>() + size_of::<Partition>();

pub fn section(namespace: u64, kind: u8) -> Section {
    let mut section = [kind; _];
    section[..8].copy_from_slice(&namespace.to_be_bytes());
    section
}

/// Whether readers verify the key's value against a checksum or a hash.
pub fn is_verified(key: &[u8]) -> bool {
    matches!(key.get(size_of::<u64>()), Some(&(RECORD | PAGE | INDEX)))
}

/// Whether `key` was flushed before `namespace` began.
pub fn is_flushed(key: &[u8], namespace: u64) -> bool {
    *key < namespace.to_be_bytes()[..]
}

pub fn record(namespace: u64, partition: Partition, name: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(RECORD_PREFIX_BYTES + name.len());
    write_record(&mut key, namespace, partition, name);
    key
}

/// Like [`record`], into a buffer that is reused.
pub fn write_record(key: &mut Vec<u8>, namespace: u64, partition: Partition, name: &[u8]) {
    key.clear();
    key.extend_from_slice(&record_prefix(namespace, partition));
    key.extend_from_slice(name);
}

/// The start of a record's key, which its name follows.
#[inline]
pub fn record_prefix(namespace: u64, partition: Partition) -> [u8; RECORD_PREFIX_BYTES] {
    let mut prefix = [0; _];
    prefix[..size_of::<Section>()].copy_from_slice(&section(namespace, RECORD));
    prefix[size_of::<Section>()..].copy_from_slice(&partition.0.to_be_bytes());
    prefix
}

/// The namespace and the name, if this is the key of a record.
#[inline]
pub fn split_record(key: &[u8]) -> Option<(u64, &[u8])> {
    let (namespace, rest) = key.split_first_chunk()?;
    let [RECORD, _, _, name @ ..] = rest else { return None };
    Some((u64::from_be_bytes(*namespace), name))
}

pub fn parse_record(key: &Bytes) -> (Partition, Bytes) {
    let (partition, name) = split(key);
    (Partition(u16::from_be_bytes(partition)), name)
}

/// The start of the keys of a value's pages.
pub fn tree(namespace: u64, tree: u64) -> Bytes {
    [&section(namespace, PAGE)[..], &tree.to_be_bytes()].concat().into()
}

pub fn page(tree: &[u8], slot: u64) -> Vec<u8> {
    [tree, &slot.to_be_bytes()].concat()
}

/// Splits the result of [`page`]. `None` for the result of [`tree`].
pub fn parse_page(key: &[u8]) -> Option<(&[u8], u64)> {
    let (tree, slot) = key.split_at_checked(size_of::<Section>() + size_of::<u64>())?;
    Some((tree, u64::from_be_bytes(slot.try_into().ok()?)))
}

pub fn discarded(namespace: u64, tree_or_page: &[u8]) -> Vec<u8> {
    [&section(namespace, DISCARDED)[..], tree_or_page].concat()
}

pub fn expiry(namespace: u64, at_ms: u64, name: &[u8]) -> Vec<u8> {
    [&section(namespace, EXPIRY)[..], &at_ms.to_be_bytes(), name].concat()
}

pub fn parse_expiry(key: &Bytes) -> (u64, Bytes) {
    let (at_ms, name) = split(key);
    (u64::from_be_bytes(at_ms), name)
}

pub fn staged(namespace: u64, name: &[u8]) -> Vec<u8> {
    [&section(namespace, STAGED)[..], name].concat()
}

/// The start of the keys of one origin's replies.
pub fn origin(origin: StoreId) -> Vec<u8> {
    [&section(REPLY_NAMESPACE, REPLIES)[..], &origin.0.to_be_bytes()].concat()
}

pub fn replies(origin: StoreId, slot: u32) -> Vec<u8> {
    [&section(REPLY_NAMESPACE, REPLIES)[..], &origin.0.to_be_bytes(), &slot.to_be_bytes()].concat()
}

pub fn flush_mark(namespace: u64) -> Section {
    section(namespace, FLUSH)
}

pub fn copy_position() -> Section {
    section(REPLY_NAMESPACE, COPY_POSITION)
}

pub fn locks() -> Section {
    section(REPLY_NAMESPACE, LOCKS)
}

pub fn receipt(transfer: u64) -> Vec<u8> {
    [&section(REPLY_NAMESPACE, RECEIPT)[..], &transfer.to_be_bytes()].concat()
}

fn split<const N: usize>(key: &Bytes) -> ([u8; N], Bytes) {
    let field = key[size_of::<Section>()..].first_chunk().expect("the key has the fields of its kind");
    (*field, key.slice(size_of::<Section>() + N..))
}
