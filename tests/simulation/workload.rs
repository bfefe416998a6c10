//! The client workload. Each client runs one operation at a time and records its request and response.
//!
//! A key's [`Character`] determines its operations. `context` and `strict` keys are written with the context of an
//! earlier response, so that the checker knows exactly which writes cover which. `plain` keys are written as Redis
//! clients write them. Redis clients ([`crate::programs`]) also increment counters and take locks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kv::client::{BlindWrite, Client, ClientError, Context, Locality, QuorumSize};
use kv_checkers::history::{Call, ClientId, Covering, OperationId, Outcome, Quorums, WriteId};
use kv_core::key::Key;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::cluster::LWW;
use crate::expiring;
use crate::programs::Programmer;
use crate::recorder::Recorder;
use crate::shrink::Part;

/// The replication factor.
pub const N: u8 = 3;

/// The workload's settings.
#[derive(Clone, Copy, Debug)]
pub struct Habits {
    /// How long clients run.
    pub duration: Duration,
    /// The longest pause between two operations.
    pub pause_max: Duration,
    /// The number of keys of each character.
    pub keys: u32,
    /// The characters to draw from. Repeating an entry increases its weight.
    pub characters: &'static [Character],
    /// The percentage of operations that are deletes.
    pub deletes: u32,
    /// Whether a store will lose its data. If so, no write uses W = 1.
    pub forgetful: bool,
    /// Whether two and three of [`N`] are requested as `quorum` and `all`, which overlap under any replication factor.
    pub names_quorums: bool,
    /// Overrides the quorums that each key's character would select.
    pub quorums: Option<Quorums>,
    /// Whether each client can reach only one node, however stale. Otherwise all clients prefer the same primary of a
    /// key, which hides what the others lack.
    pub apart: bool,
    /// Whether the default bucket has local quorums. Each request then chooses its own locality.
    pub has_zones: bool,
}

/// The access pattern of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Character {
    /// Reads, and writes with the context of an earlier response.
    Context,
    /// Like `Context`, with strict quorums.
    Strict,
    /// Reads, and writes with or without a context.
    Blind,
    /// The key is in the last-write-wins bucket.
    Lww,
    /// Reads, and overwrites without a context.
    Plain,
    /// Increments by one.
    Counter,
    /// Increments by Redis transactions and scripts.
    Program,
    /// Redis clients use the key as a lock.
    Lock,
    /// Each key is written with a TTL once, and then read.
    Expiring,
}

impl Character {
    /// The default mix.
    pub const USUAL: &[Character] =
        &[Character::Context, Character::Context, Character::Strict, Character::Blind, Character::Lww];

    pub fn key(self, number: u32) -> Key {
        match self {
            Character::Context => Key::bare(format!("context{number}")),
            Character::Strict => Key::bare(format!("strict{number}")),
            Character::Blind => Key::bare(format!("blind{number}")),
            Character::Lww => Key::new(LWW, format!("lww{number}")),
            Character::Plain => Key::bare(format!("plain{number}")),
            Character::Counter => Key::bare(format!("counter{number}")),
            Character::Program => Key::bare(format!("counter-of-programs{number}")),
            Character::Lock => Key::bare(format!("lock{number}")),
            Character::Expiring => Key::bare(expiring::KEY_PREFIX),
        }
    }

    /// Whether nodes must serve the Redis protocol.
    pub fn is_of_redis(self) -> bool {
        matches!(self, Character::Program | Character::Lock)
    }
}

/// One simulated client.
pub struct Worker {
    id: ClientId,
    client: Client,
    recorder: Arc<Recorder>,
    rng: StdRng,
    habits: Habits,
    part: Part,
    /// The latest response with a context, for each key.
    seen: BTreeMap<Key, (OperationId, Context)>,
    programmer: Programmer,
}

impl Worker {
    pub fn new(id: ClientId, client: Client, recorder: Arc<Recorder>, seed: u64, habits: Habits, part: Part) -> Worker {
        let rng = StdRng::seed_from_u64(seed ^ ((id.0 as u64 + 1) << 40));
        Worker { id, client, recorder, rng, habits, part, seen: BTreeMap::new(), programmer: Programmer::default() }
    }

    pub async fn run(mut self) {
        let began = tokio::time::Instant::now();
        let duration = self.part.lasts(self.habits.duration);
        while self.part.has(&format!("client{}", self.id.0)) && began.elapsed() < duration {
            let is_idle = !self.part.has(&format!("second{}", began.elapsed().as_secs()));
            self.step(is_idle).await;
            let pause = self.rng.random_range(0..=self.habits.pause_max.as_micros() as u64);
            tokio::time::sleep(Duration::from_micros(pause)).await;
        }
    }

    async fn step(&mut self, is_idle: bool) {
        let character = *self.habits.characters.choose(&mut self.rng).expect("some");
        let key = character.key(self.rng.random_range(0..self.habits.keys));
        let quorums = Quorums { local: self.habits.has_zones && self.rng.random(), ..self.quorums(character) };
        let (writes, choice) = (100 - self.habits.deletes, self.rng.random_range(0..100));
        if is_idle || !self.part.has(&String::from_utf8_lossy(&key.name)) {
            return;
        }
        match character {
            Character::Counter => return self.count(&key).await,
            Character::Program => return self.programmer.count(&key, self.id, &self.recorder, &mut self.rng).await,
            Character::Lock => return self.programmer.take_turns(&key, self.id, &self.recorder).await,
            Character::Expiring => return expiring::step(&self.client, &self.recorder, &mut self.rng).await,
            _ => {}
        }
        match choice {
            get if get < writes / 2 => self.get(&key, quorums).await,
            put if put < writes => self.put(&key, quorums, character).await,
            _ => self.delete(&key, quorums, character).await,
        }
    }

    fn quorums(&mut self, character: Character) -> Quorums {
        if let Some(quorums) = self.habits.quorums {
            return quorums;
        }
        let quorums = |r, w, pr, pw, sloppy| Quorums { n: N, r, w, pr, pw, sloppy, local: false };
        let strict = [quorums(2, 2, 2, 2, false), quorums(2, 2, 2, 2, false), quorums(1, 3, 1, 3, false)];
        let sloppy = [
            quorums(2, 2, 0, 0, true),
            quorums(2, 2, 0, 0, true),
            quorums(1, 1, 0, 0, true),
            quorums(3, 3, 0, 0, true),
            quorums(2, 2, 1, 1, true),
        ];
        let forgetful = [quorums(2, 2, 0, 0, true), quorums(3, 3, 0, 0, true)];
        let choice = match (self.habits.forgetful, character) {
            (_, Character::Strict | Character::Counter) => strict.choose(&mut self.rng),
            (true, _) => forgetful.choose(&mut self.rng),
            (false, _) => sloppy.choose(&mut self.rng),
        };
        *choice.expect("some")
    }

    fn size(&self, count: u8) -> QuorumSize {
        match count {
            2 if self.habits.names_quorums => QuorumSize::Quorum,
            N if self.habits.names_quorums => QuorumSize::All,
            _ => QuorumSize::Count(count),
        }
    }

    /// What a request must specify, if its bucket has the other locality.
    fn locality(&self, key: &Key, quorums: Quorums) -> Option<Locality> {
        let is_bucket_local = self.habits.has_zones && key.bucket != LWW;
        (quorums.local != is_bucket_local).then_some(if quorums.local { Locality::Zone } else { Locality::Cluster })
    }

    async fn get(&mut self, key: &Key, quorums: Quorums) {
        let operation = self.recorder.invoke(self.id, key, quorums, Call::Get);
        let mut get = self.client.get(&key.name).bucket(&key.bucket);
        if let Some(locality) = self.locality(key, quorums) {
            get = get.locality(locality);
        }
        let result = get.r(self.size(quorums.r)).pr(self.size(quorums.pr)).sloppy(quorums.sloppy).await;
        let outcome = match result {
            Ok(read) => {
                if let Some(context) = read.context {
                    self.seen.insert(key.clone(), (operation, context));
                }
                Outcome::Read(read.values.iter().map(|value| WriteId::of_value(&value.bytes)).collect())
            }
            Err(error) => Outcome::Failed(error.to_string()),
        };
        self.recorder.answer(operation, outcome);
    }

    async fn count(&mut self, key: &Key) {
        let majority = Quorums { n: N, r: 2, w: 2, pr: 2, pw: 2, sloppy: false, local: false };
        let operation = self.recorder.invoke(self.id, key, majority, Call::Count);
        let result = self.client.add(&key.name, 1).await;
        self.recorder.answer(operation, counted(result));
    }

    async fn put(&mut self, key: &Key, quorums: Quorums, character: Character) {
        let write = self.recorder.next_write();
        let (covering, context, blind) = self.covering(key, character);
        let operation = self.recorder.invoke(self.id, key, quorums, Call::Put { write, covering });
        let mut put = self.client.put(&key.name, write.to_value()).bucket(&key.bucket).context(&context);
        put = put.w(self.size(quorums.w)).pw(self.size(quorums.pw)).sloppy(quorums.sloppy);
        if let Some(locality) = self.locality(key, quorums) {
            put = put.locality(locality);
        }
        if let Some(blind) = blind {
            put = put.blind(blind);
        }
        let result = put.await.map(|written| written.context);
        self.written(key, operation, result);
    }

    async fn delete(&mut self, key: &Key, quorums: Quorums, character: Character) {
        let seen = self.seen.get(key).filter(|_| character != Character::Plain).cloned();
        if seen.is_none() && !matches!(character, Character::Blind | Character::Plain) {
            return;
        }
        let write = self.recorder.next_write();
        if !self.recorder.claim_delete(key, write) {
            return;
        }
        let covering = seen.as_ref().map_or(Covering::WhatIsHeld, |(answer, _)| Covering::Answer(*answer));
        let operation = self.recorder.invoke(self.id, key, quorums, Call::Delete { write, covering });
        let mut delete =
            self.client.delete(&key.name).bucket(&key.bucket).context(seen.as_ref().map(|(_, context)| context));
        delete = delete.w(self.size(quorums.w)).pw(self.size(quorums.pw)).sloppy(quorums.sloppy);
        if let Some(locality) = self.locality(key, quorums) {
            delete = delete.locality(locality);
        }
        let result = delete.await.map(|written| written.context);
        if !matches!(&result, Err(error) if error.outcome_unknown()) {
            self.recorder.release_delete(key);
        }
        self.written(key, operation, result);
    }

    /// Chooses what a put covers: the latest response's context, if there is one and the key's character allows it.
    fn covering(&mut self, key: &Key, character: Character) -> (Covering, Option<Context>, Option<BlindWrite>) {
        if character == Character::Plain {
            return (Covering::WhatIsHeld, None, None);
        }
        let blind_now = character == Character::Blind && self.rng.random_bool(0.5);
        match self.seen.get(key).filter(|_| !blind_now) {
            Some((answer, context)) => (Covering::Answer(*answer), Some(context.clone()), None),
            None if character == Character::Blind && self.rng.random_bool(0.5) => {
                (Covering::WhatIsHeld, None, Some(BlindWrite::Supersede))
            }
            None => (Covering::Nothing, None, Some(BlindWrite::Sibling)),
        }
    }

    fn written(&mut self, key: &Key, operation: OperationId, result: Result<Context, ClientError>) {
        let outcome = match result {
            Ok(context) => {
                self.seen.insert(key.clone(), (operation, context));
                Outcome::Written
            }
            Err(error) if error.outcome_unknown() => Outcome::Unknown(error.to_string()),
            Err(error) => Outcome::Failed(error.to_string()),
        };
        self.recorder.answer(operation, outcome);
    }
}

/// Converts an increment's result to an outcome.
pub fn counted(result: Result<i64, ClientError>) -> Outcome {
    match result {
        Ok(sum) => Outcome::Sum(sum),
        Err(error) if error.outcome_unknown() => Outcome::Unknown(error.to_string()),
        Err(error) => Outcome::Failed(error.to_string()),
    }
}
