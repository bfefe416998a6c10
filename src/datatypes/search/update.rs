//! Computes the entries that change with a key.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::collection::{PageError, PageResult};
use kv_core::{allowance, containment, msgpack, mutant};

use crate::document::{Document, Record};
use crate::entries::{self, Entries, Statistics, field_key, first_u64, key, truncate};
use crate::partitions::Editor;
use crate::schema::{FieldType, Flag, Schema};
use crate::vector::VectorType;
use crate::vector_cache::{FieldId, VectorCache};

/// An upper estimate of what a change takes in a transaction, besides its term and its value.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// The entries of a partitioned vector: its old and new code, location and head, and a task for each head.
const PARTITION_ENTRIES: usize = 8;
/// The work units of counting and stemming a word.
const WORD_COST: usize = 64;

pub struct Change {
    pub key: Vec<u8>,
    pub old: Option<Bytes>,
    pub new: Option<Bytes>,
}

impl Change {
    /// Its effect on [`Statistics::bytes`].
    pub fn growth(&self) -> i64 {
        let size = |value: &Option<Bytes>| value.as_ref().map_or(0, |value| (self.key.len() + value.len()) as i64);
        if self.key == entries::STATISTICS { 0 } else { size(&self.new) - size(&self.old) }
    }
}

#[derive(Default)]
pub struct Changes {
    pub entries: Vec<Change>,
    /// The names of background tasks, which the caller must store and pass to [`crate::run_task`].
    pub tasks: Vec<Bytes>,
}

impl Changes {
    /// Adds the change of [`Statistics::bytes`], for changes that affect no other statistic.
    pub(crate) fn count_bytes(&mut self, entries: &mut dyn Entries) -> PageResult<()> {
        let stored = entries.get(entries::STATISTICS)?;
        let statistics = Statistics::decode(stored.as_deref())?;
        self.add_statistics(stored, statistics);
        Ok(())
    }

    fn add_statistics(&mut self, stored: Option<Bytes>, mut statistics: Statistics) {
        statistics.bytes = statistics.bytes.saturating_add_signed(self.entries.iter().map(Change::growth).sum());
        let new = Some(msgpack::encode(&statistics).into());
        if new != stored {
            self.entries.push(Change { key: entries::STATISTICS.into(), old: stored, new });
        }
    }
}

/// An index that is being written.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub index: u64,
    pub schema: &'a Schema,
    pub vectors: &'a VectorCache,
}

impl Document {
    /// Whether the changes that add or remove the document certainly stay within `bytes_max`.
    pub fn fits(&self, schema: &Schema, bytes_max: usize) -> bool {
        let record = Record(&self.record);
        let posting_bytes = ENTRY_OVERHEAD_BYTES + record.name().len();
        let mut bytes = 2 * self.record.len() + (2 * schema.fields.len() + 4) * posting_bytes;
        for (position, field) in schema.fields.iter().enumerate() {
            if !matches!(field.kind, FieldType::Text { .. }) {
                bytes += record.terms(position).count() * posting_bytes + self.vectors[position].len();
            }
            if matches!(&field.kind, FieldType::Vector(vector) if vector.is_partitioned) {
                // The first vector also becomes a centroid.
                bytes += PARTITION_ENTRIES * ENTRY_OVERHEAD_BYTES + self.vectors[position].len();
            }
        }
        let word_bytes = |word: &[u8]| 3 * ENTRY_OVERHEAD_BYTES + 5 * word.len();
        let Some(room) = bytes_max.checked_sub(bytes) else { return false };
        record.words(schema).map(|(.., word)| word_bytes(word)).sum::<usize>() <= room
            || distinct_words(record, schema).into_iter().map(word_bytes).sum::<usize>() <= room
    }
}

/// The changes that make the index reflect `new`, which is `None` if the key is no longer a document. Unless the key
/// `may_have_entries`, they are not looked for.
pub fn update(
    entries: &mut dyn Entries,
    target: Target,
    name: &Bytes,
    may_have_entries: bool,
    new: Option<Result<Document, String>>,
) -> PageResult<Changes> {
    let mut changes_for = |new| changes(entries, target, name, may_have_entries, new);
    if !matches!(new, Some(Ok(_))) {
        return changes_for(new);
    }
    // A document that triggers a bug counts as invalid. Otherwise no build could get past it.
    containment::contain("indexing", || changes_for(new))
        .unwrap_or_else(|panic| changes_for(Some(Err(panic.to_string()))))
}

fn changes(
    entries: &mut dyn Entries,
    target: Target,
    name: &Bytes,
    may_have_entries: bool,
    new: Option<Result<Document, String>>,
) -> PageResult<Changes> {
    let schema = target.schema;
    let stored = entries.get(entries::STATISTICS)?;
    let mut statistics = Statistics::decode(stored.as_deref())?;
    let old_id = if may_have_entries { entries.get(&key(entries::NAME, name))? } else { None };
    let id = old_id.as_deref().map_or(statistics.last_id + 1, first_u64);
    let old =
        old_id.as_ref().map(|_| entries.get(&entries::document_key(id))?.ok_or(PageError::Missing)).transpose()?;
    let may_have_failed = may_have_entries && old.is_none() && statistics.failures > 0;
    let old_failure = if may_have_failed { entries.get(&key(entries::FAILURE, name))? } else { None };
    let new_failure = new.as_ref().and_then(|new| new.as_ref().err()).cloned().map(Bytes::from);
    let new = new.and_then(Result::ok);

    let before = Record(old.as_deref().unwrap_or_default());
    let after = new.as_ref().map_or(Record::default(), |new| Record(&new.record));
    if before.0 == after.0 && old_failure == new_failure {
        return Ok(Changes::default());
    }
    allowance::spend(before.0.len() + after.0.len())?;
    statistics.last_id = statistics.last_id.max(id);
    statistics.documents = statistics.documents + u64::from(new.is_some()) - u64::from(old.is_some());
    statistics.failures = statistics.failures + u64::from(new_failure.is_some()) - u64::from(old_failure.is_some());
    statistics.words = statistics.words + after.words(schema).count() as u64 - before.words(schema).count() as u64;

    let mut update = Update { entries, target, name, id, before, after, changes: Changes::default() };
    for field in (0..schema.fields.len()).filter(|field| before.field(*field) != after.field(*field)) {
        update.field(field, new.as_ref().map_or(&[], |new| &new.vectors[field]))?;
    }
    let words = distinct_words(after, schema);
    for word in words.symmetric_difference(&distinct_words(before, schema)) {
        update.word(word, words.contains(word))?;
    }
    update.change(key(entries::FAILURE, name), old_failure, new_failure);
    update.change(key(entries::NAME, name), old_id, new.as_ref().map(|_| Bytes::copy_from_slice(&id.to_be_bytes())));
    update.change(entries::document_key(id), old.clone(), new.as_ref().map(|new| new.record.clone()));
    update.changes.add_statistics(stored, statistics);
    Ok(update.changes)
}

fn distinct_words<'a>(record: Record<'a>, schema: &Schema) -> BTreeSet<&'a [u8]> {
    record.words(schema).map(|(.., word)| truncate(word)).collect()
}

struct Update<'a> {
    entries: &'a mut dyn Entries,
    target: Target<'a>,
    name: &'a Bytes,
    id: u64,
    before: Record<'a>,
    after: Record<'a>,
    changes: Changes,
}

impl Update<'_> {
    fn change(&mut self, key: Vec<u8>, old: Option<Bytes>, new: Option<Bytes>) {
        if old != new {
            self.changes.entries.push(Change { key, old, new });
        }
    }

    fn toggle(&mut self, key: Vec<u8>, value: Bytes, is_added: bool) {
        if is_added { self.change(key, None, Some(value)) } else { self.change(key, Some(value), None) }
    }

    fn posting(&mut self, term: &[u8], value: Bytes, is_added: bool) {
        self.toggle([term, &[0], &self.id.to_be_bytes()].concat(), value, is_added);
    }

    fn field(&mut self, position: usize, vectors: &[u8]) -> PageResult<()> {
        let field = &self.target.schema.fields[position];
        if field.has(Flag::IndexMissing) && self.before.lacks(position) != self.after.lacks(position) {
            self.posting(&field_key(entries::MISSING, position, b""), self.name.clone(), self.after.lacks(position));
        }
        match &field.kind {
            FieldType::Vector(vector) => self.vectors(position, vector, vectors)?,
            FieldType::Text { .. } => {}
            _ if field.has(Flag::NoIndex) => {}
            _ => {
                let old = BTreeSet::from_iter(self.before.terms(position).map(truncate));
                let new = BTreeSet::from_iter(self.after.terms(position).map(truncate));
                let keeps_old = !new.is_empty() && mutant!(KeepStaleIndexEntry);
                for term in old.symmetric_difference(&new).filter(|term| !keeps_old || new.contains(*term)) {
                    self.posting(&field_key(entries::VALUE, position, term), self.name.clone(), new.contains(term));
                }
            }
        }
        Ok(())
    }

    fn vectors(&mut self, field: usize, kind: &VectorType, new: &[u8]) -> PageResult<()> {
        let block = self.id / kind.block_ids();
        let vector_key = entries::vector_key(field, block, self.id);
        let old = self.before.terms(field).next().map(|_| self.entries.get(&vector_key)?.ok_or(PageError::Missing));
        let old = old.transpose()?;
        let new = (!new.is_empty()).then(|| Bytes::copy_from_slice(new));
        let block_key = field_key(entries::BLOCK, field, &block.to_be_bytes());
        let stored = self.entries.get(&block_key)?;
        let hashes = old.iter().chain(&new).map(|vectors| entries::vector_hash(self.id, vectors));
        let digest = hashes.fold(stored.as_deref().map_or(0, first_u64), |digest, hash| digest ^ hash);
        self.change(block_key, stored, (digest != 0).then(|| Bytes::copy_from_slice(&digest.to_be_bytes())));
        if kind.is_partitioned {
            let field = FieldId { index: self.target.index, position: field };
            let mut editor = Editor::new(self.entries, self.target.vectors, field, kind)?;
            if let Some(old) = &old {
                editor.remove(self.id, old)?;
            }
            if let Some(new) = &new {
                editor.insert(self.id, new)?;
            }
            editor.finish(&mut self.changes);
        }
        self.change(vector_key, old, new);
        Ok(())
    }

    fn word(&mut self, word: &[u8], is_added: bool) -> PageResult<()> {
        allowance::spend_time(WORD_COST)?;
        self.posting(&key(entries::TEXT, word), Bytes::new(), is_added);
        let word_key = key(entries::WORD, word);
        let old = self.entries.get(&word_key)?;
        let count = old.as_deref().map_or(0, first_u64).checked_add_signed(if is_added { 1 } else { -1 });
        let count = count.ok_or(PageError::Missing)?;
        let stem =
            old.as_ref().map_or_else(|| self.target.schema.analyzer.stem(word), |old| old[size_of::<u64>()..].into());
        if stem != word && (old.is_none() || count == 0) {
            self.toggle(entries::stem_key(&stem, word), Bytes::new(), is_added);
        }
        self.change(word_key, old, (count > 0).then(|| [&count.to_be_bytes(), &stem[..]].concat().into()));
        Ok(())
    }
}
