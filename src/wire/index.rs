//! The search indexes of transactional buckets.

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IndexDefinition {
    pub name: String,
    /// What follows the name in `FT.CREATE`.
    #[serde(serialize_with = "as_text")]
    pub arguments: Vec<Bytes>,
    pub aliases: Vec<String>,
}

/// Keeps the JSON of a backup readable. `Bytes` decodes either form.
fn as_text<S: Serializer>(words: &[Bytes], to: S) -> Result<S::Ok, S::Error> {
    match words.iter().map(|word| str::from_utf8(word)).collect::<Result<Vec<_>, _>>() {
        Ok(texts) if to.is_human_readable() => texts.serialize(to),
        _ => words.serialize(to),
    }
}

impl IndexDefinition {
    pub fn names(&self) -> impl Iterator<Item = &String> {
        [&self.name].into_iter().chain(&self.aliases)
    }

    pub fn weight(&self) -> usize {
        self.names().map(String::len).chain(self.arguments.iter().map(Bytes::len)).sum()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IndexChange {
    Create(IndexDefinition),
    /// Creates the index or replaces its definition, and keeps its aliases. Safe to repeat.
    Replace(IndexDefinition),
    Drop(String),
    AddAlias {
        alias: String,
        index: String,
        may_exist: bool,
    },
    DeleteAlias(String),
}

/// Of one shard, or the sum of all.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct IndexUsage {
    pub documents: u64,
    /// The keys that are left out because a field has the wrong type.
    pub failures: u64,
    pub bytes: u64,
    /// The fraction of the bucket that a build has yet to read.
    pub unbuilt: f64,
}

impl IndexUsage {
    pub fn include(&mut self, shard: IndexUsage) {
        self.documents += shard.documents;
        self.failures += shard.failures;
        self.bytes += shard.bytes;
        self.unbuilt = (self.unbuilt + shard.unbuilt).min(1.0);
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct IndexReport {
    pub bucket: String,
    pub name: String,
    /// `None` if a shard has not answered, or lacks the index.
    pub usage: Option<IndexUsage>,
}

/// An index whose tasks have repeatedly aborted a node, which now skips them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct PausedIndex {
    pub bucket: String,
    pub name: String,
}
