//! Backup and restore, for administration tools.
//!
//! [`Client::backup`] asks all nodes for a snapshot concurrently, and [`Backup::next_page`] merges the snapshots, which
//! are all sorted in the same order. Each key appears once, with its context, siblings and tombstones. The client
//! buffers one page per snapshot. [`Client::merge`] restores an object.
//!
//! Each transactional bucket adds a snapshot of its own, from one of its replicas.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kv_core::bucket::Conflict;
use kv_core::group::home_partition;
use kv_core::id::{NodeId, Partition};
use kv_core::key::Key;
use kv_core::request::{Failure, Operation, Options, Request};
use kv_core::ring::{Member, Ring};
use kv_core::transfer::Objects;
use kv_core::version::Object;
use kv_wire::compat::BackupCommand;
use kv_wire::report::{BackupAnswer, BackupRequest, Inspect, Inspection, SnapshotReport};
use tokio::time::{Instant, sleep};

use super::answer::FromAnswer;
use super::{Client, ClientError, Written, dispatch};

/// Attempts per request. A snapshot survives a broken connection.
const ATTEMPTS: u32 = 6;
/// Initial backoff, which doubles.
const PAUSE: Duration = Duration::from_millis(100);
/// Keepalive interval for snapshots that are not being read.
const KEEP_EVERY: Duration = Duration::from_secs(15);

/// A backup in progress, from [`Client::backup`]. Read it with [`Backup::next_page`].
pub struct Backup {
    client: Client,
    sources: Vec<Source>,
    snapshots: Vec<SnapshotReport>,
    missing: Vec<(NodeId, String)>,
    missing_buckets: Vec<(String, String)>,
    partitions: u32,
    /// Whether to include the copies that nodes hold for other nodes.
    strays: bool,
    kept: Instant,
    unreadable: u64,
}

/// One page of a [`Backup`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Copied {
    /// Keys with their encoded objects, which [`Client::merge`] accepts. A large collection of a transactional
    /// bucket appears on consecutive pages, with one segment on each. Merge its segments in order, one at a time.
    pub objects: Vec<(Key, Bytes)>,
    /// Progress: how many partitions have been read completely.
    pub partitions_done: u32,
}

/// A snapshot of one node's ordinary buckets, or of one transactional bucket.
struct Source {
    node: NodeId,
    snapshot: u64,
    /// Fetched but not yet returned, sorted by stored key.
    buffered: VecDeque<(Bytes, Key, Bytes)>,
    rest: Rest,
}

/// The part of a snapshot that has not been fetched.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Rest {
    /// Everything after this cursor; `None` is the start.
    After(Option<Bytes>),
    Nothing,
}

impl Client {
    /// Starts a backup of `nodes`, or of all members if `nodes` is empty.
    ///
    /// A full backup skips unreachable members ([`Backup::missing`]) as long as it reaches a majority of each
    /// partition's primaries, which together have every write that a quorum acknowledged. A backup of named nodes needs
    /// no majority. Without one, it omits their copies of partitions that they do not own, because only the primaries
    /// know whether those copies are obsolete. It also omits the transactional buckets that those nodes cannot provide
    /// ([`Backup::missing_buckets`]).
    ///
    /// # Errors
    /// [`Failure::NotCovered`] if a full backup lacks such a majority, [`Failure::Unavailable`] if it lacks a
    /// transactional bucket, or the error of a named node that fails.
    pub async fn backup(&self, nodes: &[NodeId]) -> Result<Backup, ClientError> {
        // The cached ring may lack a new transactional bucket.
        let report = match self.inspect_any(Inspect::Ring).await? {
            Inspection::Ring(fresh) if fresh.ring.epoch > self.ring().ring.epoch => fresh.into(),
            _ => self.ring(),
        };
        let ring = &report.ring;
        let transactional = Vec::from_iter(report.buckets.iter().filter(|(_, bucket)| bucket.is_transactional()));
        let is_wanted =
            |member: &&Member| member.node != NodeId::NONE && (nodes.is_empty() || nodes.contains(&member.node));
        let members: Vec<NodeId> = ring.members().iter().filter(is_wanted).map(|member| member.node).collect();
        if let Some(unknown) = nodes.iter().find(|node| !members.contains(node)) {
            return Err(ClientError::UnknownNode(*unknown));
        }
        let (mut snapshots, mut missing, mut failure) = (vec![], vec![], None);
        for (node, answer) in self.ask_all(members.into_iter().map(|node| (node, BackupRequest::Take))).await {
            match answer {
                Ok(BackupAnswer::Taken(snapshot)) => snapshots.push(snapshot),
                Ok(_) => missing.push((node, "unexpected response to a backup request".into())),
                Err(error) if !nodes.is_empty() || error.is_denied() => failure = failure.or(Some(error)),
                Err(error) => missing.push((node, error.to_string())),
            }
        }
        snapshots.sort_by_key(|snapshot| snapshot.node);
        let uncovered = uncovered(ring, |node| snapshots.iter().any(|snapshot| snapshot.node == node));
        if let (Some((partition, needed, owners)), true, None) = (uncovered, nodes.is_empty(), &failure) {
            failure = Some(Failure::NotCovered { partition, needed, owners, missing: missing.clone() }.into());
        }
        let source = |snapshot| Source::new(snapshot, BackupCommand::first_cursor(!transactional.is_empty()));
        let mut backup = Backup {
            client: self.clone(),
            sources: snapshots.iter().map(source).collect(),
            snapshots,
            missing,
            missing_buckets: vec![],
            partitions: ring.partitions(),
            strays: uncovered.is_none(),
            kept: Instant::now(),
            unreadable: 0,
        };
        for (name, _) in transactional {
            if failure.is_none() {
                failure = backup.add_transactional(ring, name, nodes.is_empty()).await.err();
            }
        }
        let Some(failure) = failure else { return Ok(backup) };
        backup.release().await;
        Err(failure)
    }

    /// Restores an object from a backup by merging it into the key's current state. It replaces only the versions that
    /// it had already replaced, and repeating the call is safe. `held_ms` is the Unix time of the backup in
    /// milliseconds.
    ///
    /// # Errors
    /// [`Failure::Outdated`] if the backup is so old that restoring it could resurrect deleted keys. `held_ms: None`
    /// skips this check.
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

    /// Sends the requests concurrently and returns the responses in order.
    async fn ask_all(
        &self,
        requests: impl Iterator<Item = (NodeId, BackupRequest)>,
    ) -> Vec<(NodeId, Result<BackupAnswer, ClientError>)> {
        let ask = |(node, request)| {
            let client = self.clone();
            (node, tokio::spawn(async move { client.ask_for_backup(node, request).await }))
        };
        let (asked, mut answers): (Vec<_>, _) = (requests.map(ask).collect(), vec![]);
        for (node, answer) in asked {
            answers.push((node, answer.await.unwrap_or_else(|_| Err(Failure::ShuttingDown.into()))));
        }
        answers
    }

    async fn ask_for_backup(&self, node: NodeId, request: BackupRequest) -> Result<BackupAnswer, ClientError> {
        let (mut attempts, mut pause) = (0, PAUSE);
        loop {
            attempts += 1;
            let error = match self.inspect(node, Inspect::Backup(request.clone())).await {
                Ok(Inspection::Backup(BackupAnswer::Refused(reason))) => Failure::Unavailable { node, reason }.into(),
                Ok(Inspection::Backup(answer)) => return Ok(answer),
                Ok(_) => {
                    let reason = "unexpected response to a backup request".into();
                    return Err(ClientError::Protocol { address: format!("node {node}"), reason });
                }
                Err(error) => error,
            };
            // A retry could create a second snapshot, and would only delay skipping a node that is down.
            if !error.retryable() || attempts >= ATTEMPTS || takes_snapshot(&request) {
                return Err(error);
            }
            sleep(pause).await;
            pause *= 2;
        }
    }
}

fn takes_snapshot(request: &BackupRequest) -> bool {
    matches!(BackupCommand::decode(request.clone()), BackupCommand::Take | BackupCommand::TakeBucket { .. })
}

/// The first partition without a majority of available primaries, with the numbers of needed and of all primaries.
fn uncovered(ring: &Ring, is_available: impl Fn(NodeId) -> bool) -> Option<(Partition, u8, u8)> {
    (0..ring.partitions()).map(|number| Partition(number as u16)).find_map(|partition| {
        let owners = ring.owners(partition);
        let (all, available) = (owners.len(), owners.filter(|owner| is_available(owner.node)).count());
        let needed = all / 2 + 1;
        (available < needed).then_some((partition, needed as u8, all as u8))
    })
}

impl Backup {
    /// The snapshots that make up the backup, sorted by node.
    pub fn snapshots(&self) -> &[SnapshotReport] {
        &self.snapshots
    }

    /// The members that were skipped, with the reasons. The other primaries cover their partitions.
    pub fn missing(&self) -> &[(NodeId, String)] {
        &self.missing
    }

    /// The transactional buckets that a backup of named nodes lacks, with the reasons.
    pub fn missing_buckets(&self) -> &[(String, String)] {
        &self.missing_buckets
    }

    /// The cluster's total number of partitions.
    pub fn partitions(&self) -> u32 {
        self.partitions
    }

    /// How many corrupt records were skipped so far. Other nodes' copies of those keys are included.
    pub fn unreadable(&self) -> u64 {
        self.unreadable
    }

    /// Returns the next page. At the end it releases the snapshots and returns `None`.
    ///
    /// # Errors
    /// If a node stops answering or has restarted. The backup cannot be resumed.
    pub async fn next_page(&mut self) -> Result<Option<Copied>, ClientError> {
        self.keep().await?;
        while self.sources.iter().any(|source| source.buffered.is_empty() && source.rest != Rest::Nothing) {
            self.refill().await?;
        }
        if self.sources.iter().all(|source| source.buffered.is_empty()) {
            self.release().await;
            return Ok(None);
        }
        let buffered = take_common(&mut self.sources);
        let partitions_done = buffered.last_key_value().and_then(|(stored, _)| stored.first_chunk()).copied();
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
        Ok(Some(Copied { objects: buffered.into_values().filter_map(merge).collect(), partitions_done }))
    }

    /// Releases the snapshots of an unfinished backup. Otherwise the nodes drop them after a minute.
    pub async fn release(&mut self) {
        let release = |source: Source| (source.node, BackupRequest::Release { snapshot: source.snapshot });
        self.client.ask_all(std::mem::take(&mut self.sources).into_iter().map(release)).await;
    }

    /// Takes a snapshot of a transactional bucket on the first node that can provide one.
    async fn add_transactional(&mut self, ring: &Ring, bucket: &str, is_required: bool) -> Result<(), ClientError> {
        let home = home_partition(bucket.as_bytes(), ring.partitions());
        let mut candidates = self.snapshots.clone();
        // During a rebalance, the replicas may differ from the primaries.
        candidates.sort_by_key(|taken| ring.owners(home).position(|it| it.node == taken.node).unwrap_or(usize::MAX));
        let mut refusals = vec![];
        for SnapshotReport { node, snapshot, .. } in candidates {
            self.keep().await?;
            let take = BackupCommand::TakeBucket { snapshot, bucket: bucket.to_owned().into() }.encode();
            let reason = match self.client.ask_for_backup(node, take).await {
                Ok(BackupAnswer::Taken(taken)) => {
                    self.sources.push(Source::new(&taken, BackupCommand::first_cursor(true)));
                    return Ok(());
                }
                Ok(_) => "unexpected response to a backup request".into(),
                Err(ClientError::Failure(Failure::Unavailable { reason, .. })) => reason,
                Err(error) => error.to_string(),
            };
            refusals.push((node, reason));
        }
        let (node, reason) = refusals.into_iter().next().unwrap_or((NodeId::NONE, "no node responded".into()));
        if is_required {
            let reason = format!("no replica can back up the transactional bucket '{bucket}': {reason}");
            return Err(Failure::Unavailable { node, reason }.into());
        }
        self.missing_buckets.push((bucket.into(), reason));
        Ok(())
    }

    /// Keeps the snapshots from lapsing while the caller reads no page.
    #[doc(hidden)]
    pub async fn keep(&mut self) -> Result<(), ClientError> {
        if self.kept.elapsed() < KEEP_EVERY {
            return Ok(());
        }
        self.kept = Instant::now();
        let waiting = self.sources.iter().filter(|source| source.rest != Rest::Nothing);
        let keep = |source: &Source| (source.node, BackupRequest::Keep { snapshot: source.snapshot });
        let answers = self.client.ask_all(waiting.map(keep)).await;
        answers.into_iter().try_for_each(|(_, answer)| answer.map(drop))
    }

    /// Fetches a page for every source whose buffer is empty.
    async fn refill(&mut self) -> Result<(), ClientError> {
        let strays = self.strays;
        let request = |source: &Source| match &source.rest {
            Rest::After(after) if source.buffered.is_empty() => {
                let (snapshot, after) = (source.snapshot, after.clone());
                Some((source.node, BackupRequest::Read { snapshot, after, strays }))
            }
            _ => None,
        };
        let answers = self.client.ask_all(self.sources.iter().filter_map(request)).await;
        for (source, (_, answer)) in self.sources.iter_mut().filter(|source| request(source).is_some()).zip(answers) {
            let BackupAnswer::Page(page) = answer? else { continue };
            self.unreadable += page.unreadable.len() as u64;
            source.add(page, self.partitions);
        }
        Ok(())
    }
}

impl Source {
    fn new(taken: &SnapshotReport, start: Option<Bytes>) -> Source {
        Source { node: taken.node, snapshot: taken.snapshot, buffered: VecDeque::new(), rest: Rest::After(start) }
    }

    fn add(&mut self, page: Objects, partitions: u32) {
        let stored = |key: &Key| key.stored(key.token().partition(partitions));
        self.buffered.extend(page.objects.into_iter().map(|(key, object)| (stored(&key), key, object)));
        self.rest = page.next.map_or(Rest::Nothing, |next| Rest::After(Some(next)));
    }
}

/// Removes and groups the buffered copies up to the last key for which no source can have further copies.
fn take_common(sources: &mut [Source]) -> BTreeMap<Bytes, (Key, Vec<Bytes>)> {
    let ends = sources.iter().filter(|source| source.rest != Rest::Nothing);
    let end = ends.filter_map(|source| source.buffered.back()).map(|(stored, ..)| stored.clone()).min();
    let mut taken = BTreeMap::<Bytes, (Key, Vec<Bytes>)>::new();
    for source in sources {
        let is_common = |buffered: &mut (Bytes, Key, Bytes)| end.as_ref().is_none_or(|end| buffered.0 <= *end);
        while let Some((stored, key, object)) = source.buffered.pop_front_if(is_common) {
            taken.entry(stored).or_insert_with(|| (key, vec![])).1.push(object);
        }
    }
    taken
}

/// Merges the copies of one key. They are usually identical, which avoids decoding.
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
    use kv_core::version::{Actor, Dot, Payload, Sibling};
    use proptest::prelude::*;

    use super::*;

    const PARTITIONS: u32 = 4;

    fn object(actor: u64) -> Object {
        let dot = Dot { actor: Actor { incarnation: actor, birth: 1 }, counter: 1 };
        let mut object = Object::default();
        object.context.add(dot, 1);
        let payload = Payload::Value(Bytes::new());
        object.siblings.push(Sibling { dot, time: 1, payload, metadata: None, expires_ms: None });
        object
    }

    /// One node's keys, each with the actor that wrote it.
    type NodeKeys = BTreeMap<u8, u64>;

    /// Splits a node's keys into pages of `size`, followed by an empty last page.
    fn pages(buffered: &NodeKeys, size: usize) -> VecDeque<Objects> {
        let keyed = |(name, actor): (&u8, &u64)| {
            let key = Key::bare(vec![*name]);
            (key.stored(key.token().partition(PARTITIONS)), key, object(*actor).encode())
        };
        let mut all: Vec<_> = buffered.iter().map(keyed).collect();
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
        fn each_key_appears_once_with_all_copies_merged(
            nodes in proptest::collection::vec((proptest::collection::btree_map(0..40u8, 1..4u64, 0..30), 1..7usize), 1..4),
        ) {
            let mut left: Vec<_> = nodes.iter().map(|(buffered, size)| pages(buffered, *size)).collect();
            let source = |_| Source { node: NodeId(1), snapshot: 1, buffered: VecDeque::new(), rest: Rest::After(None) };
            let mut sources: Vec<Source> = left.iter().map(source).collect();
            let mut found = vec![];
            loop {
                for (source, pages) in sources.iter_mut().zip(&mut left) {
                    while source.buffered.is_empty() && source.rest != Rest::Nothing {
                        source.add(pages.pop_front().expect("the last one says so"), PARTITIONS);
                    }
                }
                if sources.iter().all(|source| source.buffered.is_empty()) {
                    break;
                }
                let taken = take_common(&mut sources);
                prop_assert!(!taken.is_empty());
                found.extend(taken.into_iter().map(|(stored, (key, copies))| (stored, key, merged(copies, Conflict::Siblings))));
            }
            prop_assert!(found.is_sorted_by(|(one, ..), (next, ..)| one < next));
            let mut wanted = BTreeMap::<u8, Object>::new();
            for (name, actor) in nodes.iter().flat_map(|(buffered, _)| buffered) {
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
