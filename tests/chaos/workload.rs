//! The client workload. Each client runs one operation at a time and records its invocation and response.
//!
//! Keys have access patterns, as in the simulation. Private and shared keys get only reads and writes with the context
//! of an earlier response, so it is known exactly which write supersedes which. Strict keys are the same, with
//! overlapping quorums of primaries. Blind keys get every kind of request. Every write has W of at least 2, because one
//! data directory may be wiped.
//!
//! Keys are used for a while and then left idle, so that much of the data is never fixed by read repair.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kv::client::{BlindWrite, Client, ClientError, Context, QuorumSize};
use kv_checkers::history::{Call, ClientId, Covering, OperationId, Quorums, WriteId};
use kv_core::key::Key;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::chaos::databases;
use crate::chaos::recorder::Recorder;

/// Primary replicas per key.
const N: u8 = 3;
/// The longest pause between two operations of a client.
const PAUSE_MAX: Duration = Duration::from_millis(25);
/// How long a set of keys is used.
const GENERATION: Duration = Duration::from_secs(10);
/// Shared keys per access pattern and generation.
const SHARED_KEYS: u32 = 8;
/// Private keys per client.
const OWN_KEYS: u32 = 2;

/// A key's access pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Character {
    /// One client reads, and writes with the context of an earlier response.
    Own,
    /// Like `Own`, but used by all clients.
    Shared,
    /// Like `Shared`, with strict quorums.
    Strict,
    /// Any valid request, including writes without a context.
    Blind,
}

pub struct Worker {
    id: ClientId,
    client: Client,
    recorder: Arc<Recorder>,
    rng: StdRng,
    /// The last response with a context, for each key of the generation.
    seen: BTreeMap<Key, (OperationId, Context)>,
}

impl Worker {
    pub fn new(id: ClientId, client: Client, recorder: Arc<Recorder>, seed: u64) -> Worker {
        let rng = StdRng::seed_from_u64(seed ^ ((id.0 as u64 + 1) << 40));
        Worker { id, client, recorder, rng, seen: BTreeMap::new() }
    }

    /// Runs for one round, with keys unique to that round.
    pub async fn work(mut self, round: usize, length: Duration) -> Worker {
        let (began, mut generation) = (Instant::now(), 0);
        while began.elapsed() < length {
            let now = began.elapsed().as_micros() / GENERATION.as_micros();
            if now != generation {
                (generation, self.seen) = (now, BTreeMap::new());
            }
            self.step(&format!("{round}-{generation}")).await;
            sleep(PAUSE_MAX.mul_f64(self.rng.random())).await;
        }
        self.seen.clear();
        self
    }

    async fn step(&mut self, generation: &str) {
        let characters = [Character::Own, Character::Shared, Character::Strict, Character::Strict, Character::Blind];
        let character = *characters.choose(&mut self.rng).expect("some");
        let number = self.rng.random_range(0..SHARED_KEYS);
        // These access patterns need siblings.
        let bucket = if databases::are_transactional() { "ordinary" } else { "default" };
        let key = Key::new(
            bucket,
            match character {
                Character::Own => format!("own-{generation}-{}-{}", self.id.0, number % OWN_KEYS),
                Character::Shared => format!("shared-{generation}-{number}"),
                Character::Strict => format!("strict-{generation}-{number}"),
                Character::Blind => format!("blind-{generation}-{number}"),
            },
        );
        let quorums = self.quorums(character);
        match self.rng.random_range(0..100) {
            0..45 => self.get(&key, quorums).await,
            45..90 => self.put(&key, quorums, character).await,
            _ => self.delete(&key, quorums, character).await,
        }
    }

    fn quorums(&mut self, character: Character) -> Quorums {
        let quorums = |r, w, pr, pw, sloppy| Quorums { n: N, r, w, pr, pw, sloppy, local: false };
        let strict = [quorums(2, 2, 2, 2, false), quorums(2, 2, 2, 2, false), quorums(1, 3, 1, 3, false)];
        let sloppy = [
            quorums(2, 2, 0, 0, true),
            quorums(2, 2, 0, 0, true),
            quorums(1, 2, 0, 0, true),
            quorums(3, 3, 0, 0, true),
            quorums(2, 2, 1, 1, true),
        ];
        let choice =
            if character == Character::Strict { strict.choose(&mut self.rng) } else { sloppy.choose(&mut self.rng) };
        *choice.expect("some")
    }

    async fn get(&mut self, key: &Key, quorums: Quorums) {
        let operation = self.recorder.invoke(self.id, key, quorums, Call::Get);
        match self.client.get(&key.name).bucket(&key.bucket).r(quorums.r).pr(quorums.pr).sloppy(quorums.sloppy).await {
            Ok(read) => {
                let values = read.values.iter().map(|value| WriteId::of_value(&value.bytes)).collect();
                self.recorder.read(key, operation, values);
                if let Some(context) = read.context {
                    self.seen.insert(key.clone(), (operation, context));
                }
            }
            Err(error) => self.recorder.failed(key, operation, quorums.sloppy, &error),
        }
    }

    async fn put(&mut self, key: &Key, quorums: Quorums, character: Character) {
        let write = self.recorder.next_write();
        let (covering, context, blind) = self.covering(key, character);
        let operation = self.recorder.invoke(self.id, key, quorums, Call::Put { write, covering });
        let mut put = self.client.put(&key.name, write.to_value()).bucket(&key.bucket).context(&context);
        put = put.w(quorums.w).pw(QuorumSize::Count(quorums.pw)).sloppy(quorums.sloppy);
        if let Some(blind) = blind {
            put = put.blind(blind);
        }
        let result = put.await.map(|written| written.context);
        self.written(key, operation, quorums, result);
    }

    async fn delete(&mut self, key: &Key, quorums: Quorums, character: Character) {
        let (covering, context) = match self.seen.get(key) {
            Some((answer, context)) => (Covering::Answer(*answer), Some(context.clone())),
            None if character == Character::Blind => (Covering::WhatIsHeld, None),
            None => return,
        };
        let write = self.recorder.next_write();
        let operation = self.recorder.invoke(self.id, key, quorums, Call::Delete { write, covering });
        let delete = self.client.delete(&key.name).bucket(&key.bucket).context(&context);
        let delete = delete.w(quorums.w).pw(QuorumSize::Count(quorums.pw)).sloppy(quorums.sloppy);
        let result = delete.await.map(|written| written.context);
        self.written(key, operation, quorums, result);
    }

    /// What a put supersedes: the last response, if there is one and the put is not chosen to be blind.
    fn covering(&mut self, key: &Key, character: Character) -> (Covering, Option<Context>, Option<BlindWrite>) {
        let blind_now = character == Character::Blind && self.rng.random_bool(0.5);
        match self.seen.get(key).filter(|_| !blind_now) {
            Some((answer, context)) => (Covering::Answer(*answer), Some(context.clone()), None),
            None if blind_now => (Covering::WhatIsHeld, None, Some(BlindWrite::Supersede)),
            None => (Covering::Nothing, None, Some(BlindWrite::Sibling)),
        }
    }

    fn written(&mut self, key: &Key, operation: OperationId, quorums: Quorums, result: Result<Context, ClientError>) {
        match result {
            Ok(context) => {
                self.recorder.written(key, operation, quorums.sloppy);
                self.seen.insert(key.clone(), (operation, context));
            }
            Err(error) => self.recorder.failed(key, operation, quorums.sloppy, &error),
        }
    }
}
