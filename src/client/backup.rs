//! All that a cluster holds, as of one moment, and the way back: for tools.
//!
//! [`Client::backup`] has every node take a snapshot, all at the same time, and [`Backup::next_page`] goes through them side by side. All
//! hold their keys in the same order, so what several hold of a key comes together and is merged, as a read would: each key comes
//! once, whole, with its context and all siblings, its tombstones included. In memory there is a page of each node.
//!
//! [`Client::merge`] gives such an object back to a cluster.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::answer::FromAnswer;
use super::{Client, ClientError, Written, dispatch};
use crate::core::bucket::Conflict;
use crate::core::id::{NodeId, Partition};
use crate::core::key::Key;
use crate::core::request::{Failure, Operation, Options, Request};
use crate::core::ring::{Member, Ring};
use crate::core::transfer::Objects;
use crate::core::version::Object;
use crate::wire::report::{BackupAnswer, BackupRequest, Inspect, Inspection, SnapshotReport};

/// How often a node is asked for a page; a snapshot survives a connection that breaks.
const ATTEMPTS: u32 = 6;
/// Pause before the second attempt; it doubles.
const PAUSE: Duration = Duration::from_millis(100);
/// How often a node whose turn has not come hears that its snapshot is still wanted.
const KEEP_EVERY: Duration = Duration::from_secs(15);

/// A backup that is being read.
pub struct Backup {
    client: Client,
    sources: Vec<Source>,
    snapshots: Vec<SnapshotReport>,
    missing: Vec<(NodeId, String)>,
    partitions: u32,
    /// Whether copies are taken that nodes keep for others.
    strays: bool,
    kept: Instant,
    unreadable: u64,
}

/// Some objects of a backup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Copied {
    /// Each key with its object, encoded, in the order of the backup.
    pub objects: Vec<(Key, Bytes)>,
    /// Partitions that have been read to their end: how far the backup is.
    pub partitions_done: u32,
}

/// One node's part.
struct Source {
    node: NodeId,
    snapshot: u64,
    /// What was read and not given out, by stored key.
    held: VecDeque<(Bytes, Key, Bytes)>,
    rest: Rest,
}

/// What has not been read.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Rest {
    /// What lies behind this place; `None`: everything.
    After(Option<Bytes>),
    Nothing,
}

impl Client {
    /// Has these nodes take a snapshot, or, if none are named, all members.
    ///
    /// Members that do not answer are left out as long as the others have a majority of the owners of each partition
    /// ([`Backup::missing`]): every write that a quorum acknowledged is among what these hold. Whoever names nodes is asked for no such
    /// majority; without it their copies of what others own are left out, since only those others know what became of it.
    ///
    /// # Errors
    /// [`Failure::NotCovered`] if too few owners of a partition answer, or a node that was named does not.
    pub async fn backup(&self, nodes: &[NodeId]) -> Result<Backup, ClientError> {
        let ring = &self.ring().ring;
        let is_wanted =
            |member: &&Member| member.node != NodeId(0) && (nodes.is_empty() || nodes.contains(&member.node));
        let members: Vec<NodeId> = ring.members().iter().filter(is_wanted).map(|member| member.node).collect();
        if let Some(unknown) = nodes.iter().find(|node| !members.contains(node)) {
            return Err(ClientError::UnknownNode(*unknown));
        }
        let (mut snapshots, mut missing) = (vec![], vec![]);
        for (node, answer) in self.ask_all(members.into_iter().map(|node| (node, BackupRequest::Take))).await {
            match answer {
                Ok(BackupAnswer::Taken(snapshot)) => snapshots.push(snapshot),
                Ok(_) => missing.push((node, "it answered something else".into())),
                Err(error) if !nodes.is_empty() || error.is_denied() => return Err(error),
                Err(error) => missing.push((node, error.to_string())),
            }
        }
        snapshots.sort_by_key(|snapshot| snapshot.node);
        let uncovered = uncovered(ring, |node| snapshots.iter().any(|snapshot| snapshot.node == node));
        if let (Some((partition, needed, owners)), true) = (uncovered, nodes.is_empty()) {
            return Err(Failure::NotCovered { partition, needed, owners, missing }.into());
        }
        let source = |snapshot: &SnapshotReport| Source {
            node: snapshot.node,
            snapshot: snapshot.snapshot,
            held: VecDeque::new(),
            rest: Rest::After(None),
        };
        Ok(Backup {
            client: self.clone(),
            sources: snapshots.iter().map(source).collect(),
            snapshots,
            missing,
            partitions: ring.partitions(),
            strays: uncovered.is_none(),
            kept: Instant::now(),
            unreadable: 0,
        })
    }

    /// Merges an object that was held at `held_ms`, in milliseconds since 1970, into what the cluster holds now. It replaces what that version
    /// had replaced, and nothing newer. May be done again at any time.
    ///
    /// # Errors
    /// [`Failure::Outdated`] if that is so long ago that keys which were deleted since could come back. Without a time there is no such
    /// check.
    pub async fn merge(&self, key: Key, object: Bytes, held_ms: Option<u64>) -> Result<Written, ClientError> {
        let request = Request { operation: Operation::Merge { key, object, held_ms }, options: Options::default() };
        let (mut attempts, mut pause) = (0, PAUSE);
        loop {
            attempts += 1;
            match dispatch::perform(&self.topology, request.clone(), None).await {
                Err(error) if (error.retryable() || error.outcome_unknown()) && attempts < ATTEMPTS => {
                    sleep(pause).await;
                    pause *= 2;
                }
                other => return other.and_then(|(answer, address)| Written::from_answer(answer, &address)),
            }
        }
    }

    /// Asks several nodes at once; their answers in the same order.
    async fn ask_all(
        &self,
        questions: impl Iterator<Item = (NodeId, BackupRequest)>,
    ) -> Vec<(NodeId, Result<BackupAnswer, ClientError>)> {
        let ask = |(node, question)| {
            let client = self.clone();
            (node, tokio::spawn(async move { client.ask_for_backup(node, question).await }))
        };
        let (asked, mut answers): (Vec<_>, _) = (questions.map(ask).collect(), vec![]);
        for (node, answer) in asked {
            // The task neither panics nor is it aborted.
            if let Ok(answer) = answer.await {
                answers.push((node, answer));
            }
        }
        answers
    }

    async fn ask_for_backup(&self, node: NodeId, question: BackupRequest) -> Result<BackupAnswer, ClientError> {
        let (mut attempts, mut pause) = (0, PAUSE);
        loop {
            attempts += 1;
            let error = match self.inspect(node, Inspect::Backup(question.clone())).await {
                Ok(Inspection::Backup(BackupAnswer::Refused(reason))) => Failure::Unavailable { node, reason }.into(),
                Ok(Inspection::Backup(answer)) => return Ok(answer),
                Ok(_) => {
                    let reason = "it answered a question about a backup as something else".into();
                    return Err(ClientError::Protocol { address: format!("node {node}"), reason });
                }
                Err(error) => error,
            };
            // A second snapshot would be one too many, and a node that is down is down.
            if !error.retryable() || attempts >= ATTEMPTS || question == BackupRequest::Take {
                return Err(error);
            }
            sleep(pause).await;
            pause *= 2;
        }
    }
}

/// The first partition of which less than a majority of the owners is there: how many are needed, and how many there are.
fn uncovered(ring: &Ring, is_there: impl Fn(NodeId) -> bool) -> Option<(Partition, u8, u8)> {
    (0..ring.partitions()).map(|number| Partition(number as u16)).find_map(|partition| {
        let owners = ring.owners(partition);
        let (all, there) = (owners.len(), owners.filter(|owner| is_there(owner.node)).count());
        let needed = all / 2 + 1;
        (there < needed).then_some((partition, needed as u8, all as u8))
    })
}

impl Backup {
    /// What each node holds for it.
    pub fn snapshots(&self) -> &[SnapshotReport] {
        &self.snapshots
    }

    /// Members that did not answer, and why. The others make up for them.
    pub fn missing(&self) -> &[(NodeId, String)] {
        &self.missing
    }

    /// Partitions of the cluster.
    pub fn partitions(&self) -> u32 {
        self.partitions
    }

    /// Records that a node could not read. What other nodes hold of them is there.
    pub fn unreadable(&self) -> u64 {
        self.unreadable
    }

    /// The next objects; `None` at the end, when the nodes have been told to drop their snapshots.
    ///
    /// # Errors
    /// Those of a node that does not answer any more, or has been restarted: the backup cannot go on.
    pub async fn next_page(&mut self) -> Result<Option<Copied>, ClientError> {
        self.keep().await?;
        while self.sources.iter().any(|source| source.held.is_empty() && source.rest != Rest::Nothing) {
            self.refill().await?;
        }
        if self.sources.iter().all(|source| source.held.is_empty()) {
            self.release().await;
            return Ok(None);
        }
        let held = take_common(&mut self.sources);
        let partitions_done = held.last_key_value().and_then(|(stored, _)| stored.first_chunk()).copied();
        let partitions_done = partitions_done.map_or(0, |bytes| u16::from_be_bytes(bytes).into());
        let ring = self.client.ring();
        let conflict = |key: &Key| {
            let bucket = ring.buckets.iter().find(|(name, _)| name.as_bytes() == &key.bucket[..]);
            bucket.map_or(Conflict::default(), |(_, bucket)| bucket.conflict)
        };
        let merge = |(key, copies): (Key, Vec<Bytes>)| {
            let merged = merged(copies, conflict(&key))?;
            Some((key, merged))
        };
        Ok(Some(Copied { objects: held.into_values().filter_map(merge).collect(), partitions_done }))
    }

    /// Tells the nodes that the backup has ended before its end. Otherwise they find out in a minute.
    pub async fn release(&mut self) {
        let release = |source: Source| (source.node, BackupRequest::Release { snapshot: source.snapshot });
        self.client.ask_all(std::mem::take(&mut self.sources).into_iter().map(release)).await;
    }

    async fn keep(&mut self) -> Result<(), ClientError> {
        if self.kept.elapsed() < KEEP_EVERY {
            return Ok(());
        }
        self.kept = Instant::now();
        let waiting = self.sources.iter().filter(|source| source.rest != Rest::Nothing);
        let keep = |source: &Source| (source.node, BackupRequest::Keep { snapshot: source.snapshot });
        let answers = self.client.ask_all(waiting.map(keep)).await;
        answers.into_iter().try_for_each(|(_, answer)| answer.map(drop))
    }

    /// Reads a page of every node of which nothing is held.
    async fn refill(&mut self) -> Result<(), ClientError> {
        let strays = self.strays;
        let question = |source: &Source| match &source.rest {
            Rest::After(after) if source.held.is_empty() => {
                let (snapshot, after) = (source.snapshot, after.clone());
                Some((source.node, BackupRequest::Read { snapshot, after, strays }))
            }
            _ => None,
        };
        for (node, answer) in self.client.ask_all(self.sources.iter().filter_map(question)).await {
            let BackupAnswer::Page(page) = answer? else { continue };
            self.unreadable += page.unreadable.len() as u64;
            if let Some(source) = self.sources.iter_mut().find(|source| source.node == node) {
                source.add(page, self.partitions);
            }
        }
        Ok(())
    }
}

impl Source {
    fn add(&mut self, page: Objects, partitions: u32) {
        let stored = |key: &Key| key.stored(key.token().partition(partitions));
        self.held.extend(page.objects.into_iter().map(|(key, object)| (stored(&key), key, object)));
        self.rest = page.next.map_or(Rest::Nothing, |next| Rest::After(Some(next)));
    }
}

/// Takes out what is held of all keys up to the nearest place beyond which some node has more: by stored key, a copy of each node that has
/// one.
fn take_common(sources: &mut [Source]) -> BTreeMap<Bytes, (Key, Vec<Bytes>)> {
    let ends = sources.iter().filter(|source| source.rest != Rest::Nothing);
    let end = ends.filter_map(|source| source.held.back()).map(|(stored, ..)| stored.clone()).min();
    let mut taken = BTreeMap::<Bytes, (Key, Vec<Bytes>)>::new();
    for source in sources {
        let is_common = |held: &mut (Bytes, Key, Bytes)| end.as_ref().is_none_or(|end| held.0 <= *end);
        while let Some((stored, key, object)) = source.held.pop_front_if(is_common) {
            taken.entry(stored).or_insert_with(|| (key, vec![])).1.push(object);
        }
    }
    taken
}

/// What the copies of a key say together; mostly they are the same bytes.
fn merged(mut copies: Vec<Bytes>, conflict: Conflict) -> Option<Bytes> {
    let first = copies.pop()?;
    if copies.iter().all(|copy| *copy == first) {
        return Some(first);
    }
    let mut objects = copies.iter().chain([&first]).filter_map(|copy| Object::decode(copy).ok());
    let mut merged = objects.next()?;
    objects.for_each(|object| _ = merged.merge(&object, conflict));
    Some(merged.encode())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::core::version::{Actor, Dot, Payload, Sibling};

    const PARTITIONS: u32 = 4;

    /// What a write of `actor` left.
    fn object(actor: u64) -> Object {
        let dot = Dot { actor: Actor { incarnation: actor, birth: 1 }, counter: 1 };
        let mut object = Object::default();
        object.context.add(dot, 1);
        let payload = Payload::Value(Bytes::new());
        object.siblings.push(Sibling { dot, time: 1, payload, metadata: None, expires_ms: None });
        object
    }

    /// By key, who wrote it as one node knows.
    type Held = BTreeMap<u8, u64>;

    /// The pages of a node, of this many keys each. One may be empty and have more behind it.
    fn pages(held: &Held, size: usize) -> VecDeque<Objects> {
        let keyed = |(name, actor): (&u8, &u64)| {
            let key = Key::bare(vec![*name]);
            (key.stored(key.token().partition(PARTITIONS)), key, object(*actor).encode())
        };
        let mut all: Vec<_> = held.iter().map(keyed).collect();
        all.sort();
        let mut pages: VecDeque<Objects> = all
            .chunks(size)
            .map(|some| Objects {
                objects: some.iter().map(|(_, key, object)| (key.clone(), object.clone())).collect(),
                next: some.last().map(|(stored, ..)| stored.clone()),
                ..Objects::default()
            })
            .collect();
        pages.push_back(Objects::default());
        pages
    }

    proptest! {
        #[test]
        fn each_key_comes_once_and_says_what_all_nodes_know(
            nodes in proptest::collection::vec((proptest::collection::btree_map(0..40u8, 1..4u64, 0..30), 1..7usize), 1..4),
        ) {
            let mut left: Vec<_> = nodes.iter().map(|(held, size)| pages(held, *size)).collect();
            let source = |_| Source { node: NodeId(1), snapshot: 1, held: VecDeque::new(), rest: Rest::After(None) };
            let mut sources: Vec<Source> = left.iter().map(source).collect();
            let mut found = vec![];
            loop {
                for (source, pages) in sources.iter_mut().zip(&mut left) {
                    while source.held.is_empty() && source.rest != Rest::Nothing {
                        source.add(pages.pop_front().expect("the last one says so"), PARTITIONS);
                    }
                }
                if sources.iter().all(|source| source.held.is_empty()) {
                    break;
                }
                let taken = take_common(&mut sources);
                prop_assert!(!taken.is_empty());
                found.extend(taken.into_iter().map(|(stored, (key, copies))| (stored, key, merged(copies, Conflict::Siblings))));
            }
            prop_assert!(found.is_sorted_by(|(one, ..), (next, ..)| one < next));
            let mut wanted = BTreeMap::<u8, Object>::new();
            for (name, actor) in nodes.iter().flat_map(|(held, _)| held) {
                wanted.entry(*name).or_default().merge(&object(*actor), Conflict::Siblings);
            }
            let found: BTreeMap<u8, Object> = found
                .into_iter()
                .map(|(_, key, copy)| (key.name[0], Object::decode(&copy.expect("a copy")).expect("an object")))
                .collect();
            prop_assert_eq!(found, wanted);
        }
    }
}
