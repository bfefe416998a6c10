//! In-memory stores that respond like replicas, in small pages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use crate::bucket::Conflict;
use crate::id::Partition;
use crate::key::Key;
use crate::merkle::{Leaves, UNREADABLE, leaf_count};
use crate::transfer::{Ask, Holding, KeyLookup, Objects, Versions, WorkAnswer};
use crate::version::{Actor, Clock, Dot, Merged, Object, Payload, Sibling};

/// Enough partitions that each has the minimum number of leaves.
pub const PARTITIONS: u32 = 1 << 16;
pub const PARTITION: Partition = Partition(3);

pub fn key(number: u16) -> Key {
    Key::bare(format!("key {number:05}"))
}

pub fn stored(number: u16) -> Bytes {
    key(number).stored(PARTITION)
}

/// Gives each key an N from 1 to 3 based on its number, and marks some keys as hinted.
#[derive(Default)]
pub struct Rules {
    pub all_have: Option<usize>,
    pub hinted: BTreeSet<Bytes>,
}

impl KeyLookup for Rules {
    fn replicas(&self, key: &Key) -> usize {
        self.all_have.unwrap_or(1 + key.name.last().map_or(0, |digit| *digit as usize) % 3)
    }

    fn is_hinted(&self, stored: &Bytes) -> bool {
        self.hinted.contains(stored)
    }
}

/// A store's durable contents.
#[derive(Clone, Default)]
pub struct Store {
    pub held: BTreeMap<Bytes, Object>,
    pub unreadable: BTreeSet<Bytes>,
    pub page: usize,
}

impl Store {
    pub fn new(page: usize) -> Store {
        Store { page, ..Store::default() }
    }

    /// Writes a value that supersedes the stored one if `covers`, and is concurrent with it otherwise. `actor` must be
    /// unique to this store.
    pub fn write(&mut self, number: u16, actor: u64, covers: bool, bytes: usize) {
        let object = self.held.entry(stored(number)).or_default();
        let actor = Actor { incarnation: actor, birth: 1 };
        let dot = Dot { actor, counter: object.context.highest(actor) + 1 };
        if covers {
            object.siblings.clear();
        }
        object.context.add(dot, 1);
        let payload = Payload::Value(Bytes::from(vec![7; bytes]));
        object.siblings.push(Sibling { dot, time: 1, payload, metadata: None, expires_ms: None });
        object.siblings.sort_by_key(|sibling| sibling.dot);
    }

    pub fn merge(&mut self, stored: &Bytes, object: &Object) {
        if self.unreadable.remove(stored) {
            self.held.remove(stored);
        }
        self.held.entry(stored.clone()).or_default().merge(object, Conflict::Siblings);
    }

    pub fn store(&mut self, objects: &[(Key, Bytes)]) {
        for (key, object) in objects {
            let object = Object::decode(object).expect("what travels is an object");
            self.merge(&key.stored(PARTITION), &object);
        }
    }

    /// Whether the store has or supersedes this version.
    pub fn covers(&self, stored: &Bytes, object: &Object) -> bool {
        let mut here = self.held.get(stored).cloned().unwrap_or_default();
        here.merge(object, Conflict::Siblings) == Merged::Unchanged
    }

    fn clock(&self, stored: &Bytes, object: &Object) -> Option<Clock> {
        (!self.unreadable.contains(stored)).then(|| object.clock())
    }

    fn after(&self, after: Option<Bytes>) -> impl Iterator<Item = (&Bytes, &Object)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.held.range((start, Bound::Unbounded))
    }

    fn put(&self, page: &mut Objects, stored: &Bytes, object: &Object) {
        if self.unreadable.contains(stored) {
            return page.unreadable.push(stored.clone());
        }
        let (_, key) = Key::from_stored(stored).expect("a stored key");
        page.objects.push((key, object.encode()));
    }

    pub fn leaves(&self) -> Leaves {
        let mut leaves = Leaves::new(leaf_count(PARTITIONS));
        let of = |(stored, object)| self.clock(stored, object).unwrap_or(UNREADABLE);
        self.held.iter().for_each(|entry| leaves.add(entry.0, of(entry)));
        leaves
    }

    pub fn answer(&self, ask: &Ask) -> WorkAnswer {
        match ask {
            Ask::Sums { depth, nodes } => WorkAnswer::Sums(self.leaves().sums(*depth, nodes)),
            Ask::Leaves => {
                let leaves = self.leaves();
                let bytes = self.held.values().map(|object| object.encode().len() as u64).sum();
                WorkAnswer::Holding(Holding { leaves, keys: self.held.len() as u64, bytes })
            }
            Ask::Clocks { leaves, after } => {
                let shape = Leaves::new(leaf_count(PARTITIONS));
                let mut rest = self.after(after.clone()).peekable();
                let looked: Vec<_> = rest.by_ref().take(self.page).collect();
                let next = rest.peek().and(looked.last()).map(|(stored, _)| (*stored).clone());
                let wanted = looked.into_iter().filter(|(stored, _)| leaves.contains(&shape.leaf_of(stored)));
                let clocks = wanted.map(|(stored, object)| (stored.clone(), self.clock(stored, object))).collect();
                WorkAnswer::Versions(Versions { clocks, next })
            }
            Ask::Pull { after } => {
                let mut page = Objects::default();
                let mut rest = self.after(after.clone()).peekable();
                let looked: Vec<_> = rest.by_ref().take(self.page).collect();
                page.next = rest.peek().and(looked.last()).map(|(stored, _)| (*stored).clone());
                looked.into_iter().for_each(|(stored, object)| self.put(&mut page, stored, object));
                WorkAnswer::Objects(page)
            }
            Ask::Objects { keys } => {
                let mut page = Objects::default();
                let (now, later) = keys.split_at(keys.len().min(self.page));
                now.iter().for_each(|stored| {
                    if let Some(object) = self.held.get(stored) {
                        self.put(&mut page, stored, object);
                    }
                });
                page.left_over = later.to_vec();
                WorkAnswer::Objects(page)
            }
        }
    }
}
