//! A client that makes versioned changes to znodes and records each call and result.

use std::fmt;
use std::ops::Add;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv::client::{Client, ClientError};
use kv_checkers::nookeeper::history::{Answer, Call, ClientId};
use kv_coordination::api::{Error, Read};
use kv_coordination::tree::{Content, CreateMode, Path, Refusal, Revision, SessionId, Stat};
use kv_test_support::nookeeper_recorder::Recorder;
use kv_wire::tree::{NodeStat, TreeAnswer, TreeFailure, TreeRequest};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

/// Few znodes, so that writers conflict.
const PATHS: [&str; 5] = ["/a", "/b", "/c", "/d", "/e"];
const PAUSE_MS_MAX: u64 = 20;
/// The probability of deleting a znode instead of setting it.
const DELETING: f64 = 0.1;

/// A writer has no session: each node runs its requests in the node's own session. The history therefore claims no
/// per-session guarantees.
pub struct Writer {
    client: Client,
    record: Arc<Recorder>,
    id: ClientId,
    rng: StdRng,
    done: Done,
}

#[derive(Default)]
pub struct Done {
    pub acknowledged: usize,
    /// Writes that the service refused, mostly because of a version conflict.
    refused: usize,
    /// Writes with an unknown outcome.
    unknown: usize,
    /// Calls that definitely had no effect.
    unavailable: usize,
    reads: usize,
}

impl Writer {
    /// `number` must be unique among the writers.
    pub fn new(client: Client, record: Arc<Recorder>, number: u32) -> Writer {
        let (id, rng) = (ClientId(number), StdRng::seed_from_u64(number.into()));
        Writer { client, record, id, rng, done: Done::default() }
    }

    pub async fn run(mut self, stop: Arc<AtomicBool>) -> Done {
        while !stop.load(Ordering::Relaxed) {
            let path: Path = PATHS.choose(&mut self.rng).expect("paths").parse().expect("a path");
            self.change(path).await;
            sleep(Duration::from_millis(self.rng.random_range(0..=PAUSE_MS_MAX))).await;
        }
        self.done
    }

    /// Reads every znode, retrying after connection loss.
    pub async fn look_at_all(mut self) {
        for path in PATHS {
            while matches!(self.get(path.parse().expect("a path")).await, Answer::Failed(Error::ConnectionLoss { .. }))
            {
            }
        }
    }

    /// Reads a znode, then changes it on condition that its version is the same.
    async fn change(&mut self, path: Path) {
        let write = match self.get(path.clone()).await {
            Answer::Content(read) => {
                let expected = Some(read.value.stat.version);
                if self.rng.random_bool(DELETING) {
                    Call::Delete { path, expected }
                } else {
                    Call::Set { path, data: self.record.next_data(), expected }
                }
            }
            Answer::Failed(Error::Refused(Refusal::NoNode { .. })) => {
                Call::Create { path, data: self.record.next_data(), mode: CreateMode::Persistent }
            }
            _ => return,
        };
        let request = request(&write);
        match self.ask(write, request).await {
            Answer::Failed(Error::Refused(_)) => self.done.refused += 1,
            Answer::Failed(Error::OutcomeUnknown { .. }) => self.done.unknown += 1,
            Answer::Failed(_) => {}
            _ => self.done.acknowledged += 1,
        }
    }

    /// A read that sees every previously acknowledged write.
    async fn get(&mut self, path: Path) -> Answer {
        self.done.reads += 1;
        // The single request is recorded as a sync followed by a get.
        self.record.invoke(self.id, None, Call::Sync).answered(Answer::Done);
        let request = TreeRequest::Get { path: path.to_string(), sync: true };
        self.ask(Call::Get { path }, request).await
    }

    async fn ask(&mut self, call: Call, request: TreeRequest) -> Answer {
        let asked = self.record.invoke(self.id, None, call);
        let answer = self.client.tree(request).await.map_or_else(|error| Answer::Failed(failed(error)), told);
        asked.answered(answer.clone());
        self.done.unavailable += usize::from(matches!(answer, Answer::Failed(Error::ConnectionLoss { .. })));
        answer
    }
}

fn request(write: &Call) -> TreeRequest {
    match write.clone() {
        Call::Create { path, data, .. } => {
            TreeRequest::Create { path: path.to_string(), data, sequential: false, held: false }
        }
        Call::Set { path, data, expected } => TreeRequest::Set { path: path.to_string(), data, expected },
        Call::Delete { path, expected } => TreeRequest::Delete { path: path.to_string(), expected },
        other => panic!("{other} is no write"),
    }
}

fn told(answer: TreeAnswer) -> Answer {
    match answer {
        TreeAnswer::Node(node) => {
            let value = Content { data: node.data, stat: stat(&node.stat) };
            Answer::Content(Read { value, revision: Revision(node.revision) })
        }
        // Creating an existing path is refused, so this write created version 0.
        TreeAnswer::Written { path, stat: written } if written.created == written.modified => {
            Answer::Created { path: path.parse().expect("a path"), stat: stat(&written) }
        }
        TreeAnswer::Written { stat: written, .. } => Answer::Set(stat(&written)),
        TreeAnswer::Deleted => Answer::Done,
        other => panic!("{other:?}"),
    }
}

fn stat(stat: &NodeStat) -> Stat {
    Stat {
        created: Revision(stat.created),
        modified: Revision(stat.modified),
        version: stat.version,
        children_version: stat.children_version,
        owner: stat.owner.map(SessionId),
        data_bytes: stat.data_bytes,
        children: stat.children,
    }
}

fn failed(error: ClientError) -> Error {
    let path = |path: String| path.parse::<Path>().expect("a path");
    match error {
        error if error.outcome_unknown() => Error::OutcomeUnknown { cause: error.to_string() },
        ClientError::Tree(TreeFailure::NoNode { path: missing }) => Refusal::NoNode { path: path(missing) }.into(),
        ClientError::Tree(TreeFailure::NodeExists { path: present }) => {
            Refusal::NodeExists { path: path(present) }.into()
        }
        ClientError::Tree(TreeFailure::BadVersion { path: present, expected, .. }) => {
            Refusal::BadVersion { path: path(present), expected }.into()
        }
        error if error.retryable() => Error::ConnectionLoss { cause: error.to_string() },
        error => panic!("{error}"),
    }
}

impl Add for Done {
    type Output = Done;

    fn add(self, other: Done) -> Done {
        Done {
            acknowledged: self.acknowledged + other.acknowledged,
            refused: self.refused + other.refused,
            unknown: self.unknown + other.unknown,
            unavailable: self.unavailable + other.unavailable,
            reads: self.reads + other.reads,
        }
    }
}

impl fmt::Display for Done {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let Done { acknowledged, refused, unknown, unavailable, reads } = self;
        write!(
            f,
            "{acknowledged} writes acknowledged, {refused} refused by version, {unknown} of unknown outcome, {reads} reads; \
             {unavailable} calls surely not carried out"
        )
    }
}
