//! Clients on all hosts that `MOVE` a few tokens among three of the [`databases`](super::databases).
//!
//! A `MOVE` never merges two copies or brings back a lost one, so the end of the run shows every mistake. Each token
//! must then be in exactly one database, which the replies must explain, and accept a write. Last, a `FLUSHDB` races
//! with moves out of its database.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use kv_core::id::NodeId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::databases::{FOR_MOVES, send, send_on, send_until_answered};
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::redis_clients::{RETRY_PAUSE, connect};

const MOVERS_PER_HOST: u64 = 2;
const PAUSE_MS_MAX: u64 = 100;
/// The clients, and so the faults, continue until this many moves were acknowledged, for at most [`OVERTIME`].
const MOVES_MIN: u32 = 20;
const OVERTIME: Duration = Duration::from_secs(60);
const FLUSHED_KEYS: u32 = 24;

/// The moves into and out of one database.
#[derive(Clone, Copy, Default, Debug)]
struct Traffic {
    arrivals: u32,
    departures: u32,
}

/// The arrays have an element for each of [`FOR_MOVES`]. A token starts in the first.
#[derive(Default, Debug)]
struct Token {
    /// It is also the value.
    name: String,
    is_list: bool,
    /// The destination of the last acknowledged move.
    likely_place: usize,
    acknowledged: [Traffic; 3],
    /// The moves that got an error or no reply.
    unknown: [Traffic; 3],
}

impl Token {
    fn record(traffic: &mut [Traffic; 3], from: usize, to: usize) {
        traffic[from].departures += 1;
        traffic[to].arrivals += 1;
    }

    /// Whether the acknowledged moves and some of the unknown ones take the token to `end`.
    fn may_end_in(&self, end: usize) -> bool {
        (0..FOR_MOVES.len()).all(|place| {
            let gained = u32::from(place == 0) + self.acknowledged[place].arrivals;
            let spent = u32::from(place == end) + self.acknowledged[place].departures;
            spent <= gained + self.unknown[place].arrivals && gained <= spent + self.unknown[place].departures
        })
    }

    async fn check(&self, nodes: &[NodeId]) -> Result<(), String> {
        let name = &self.name;
        let read = if self.is_list { format!("LINDEX #{name} 0") } else { format!("GET #{name}") };
        let mut places = vec![];
        for (place, database) in FOR_MOVES.into_iter().enumerate() {
            let value = send_until_answered(nodes, database, &read).await?;
            if value == *name {
                places.push(place);
            } else if value != "nil" {
                return Err(format!("{name} has the value {value} in database {database}"));
            }
            // A key that is still locked takes no write.
            send_until_answered(nodes, database, &format!("SET #{name} again;DEL #{name}")).await?;
        }
        match places[..] {
            [place] if self.may_end_in(place) => Ok(()),
            [place] => Err(format!("no moves take {name} to database {}: {self:?}", FOR_MOVES[place])),
            _ => Err(format!("{name} is in {} databases after its moves", places.len())),
        }
    }
}

pub struct Workload {
    seed: u64,
    nodes: u32,
    duration: Duration,
    recorder: Arc<Recorder>,
    tokens: RefCell<Vec<Token>>,
}

impl Workload {
    pub fn new(plan: &Plan, recorder: Arc<Recorder>) -> Workload {
        let tokens = RefCell::default();
        Workload { seed: plan.seed, nodes: plan.node_count(), duration: plan.habits.duration, recorder, tokens }
    }

    pub async fn run_host(&self, host: u32) {
        let end = Instant::now() + self.duration;
        self.create_token(host, end).await;
        let mover = async |number: u64| {
            let rng = &mut StdRng::seed_from_u64(self.seed ^ u64::from(host) << 32 ^ number << 48);
            while self.continues(end) {
                sleep(Duration::from_millis(rng.random_range(1..PAUSE_MS_MAX))).await;
                self.move_token(rng).await;
            }
        };
        join_all((0..MOVERS_PER_HOST).map(mover)).await;
    }

    fn acknowledged_moves(&self) -> u32 {
        self.tokens.borrow().iter().flat_map(|token| token.acknowledged).map(|traffic| traffic.arrivals).sum()
    }

    fn continues(&self, end: Instant) -> bool {
        Instant::now() < if self.acknowledged_moves() < MOVES_MIN { end + OVERTIME } else { end }
    }

    async fn create_token(&self, host: u32, end: Instant) {
        let is_list = host % 2 == 1;
        for attempt in (0..).take_while(|_| self.continues(end)) {
            // A write that has failed may take effect after the first move, so its name is not used again.
            let name = format!("token{host}-{attempt}");
            let line = format!("{} #{name} {name}", if is_list { "RPUSH" } else { "SET" });
            if send(NodeId((host + attempt) % self.nodes + 1), FOR_MOVES[0], &line).await.is_some() {
                self.tokens.borrow_mut().push(Token { name, is_list, ..Token::default() });
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn move_token(&self, rng: &mut StdRng) {
        let count = self.tokens.borrow().len();
        if count == 0 {
            return;
        }
        let index = rng.random_range(0..count);
        let name = self.tokens.borrow()[index].name.clone();
        let likely_place = self.tokens.borrow()[index].likely_place;
        let from = if rng.random_ratio(2, 3) { likely_place } else { rng.random_range(0..FOR_MOVES.len()) };
        let to = (from + rng.random_range(1..FOR_MOVES.len())) % FOR_MOVES.len();
        let node = NodeId(rng.random_range(1..=self.nodes));
        // A command that was never sent must not count as unknown, which would excuse a wrong reply.
        let Some(redis) = connect(node.0, &[&format!("SELECT {}", FOR_MOVES[from])]).await else { return };
        let reply = send_on(Some(redis), node, FOR_MOVES[from], &format!("MOVE #{name} {}", FOR_MOVES[to])).await;

        let token = &mut self.tokens.borrow_mut()[index];
        match reply.as_deref() {
            Some("0") => self.recorder.count("moves: nothing moved"),
            Some(_) => {
                self.recorder.count("moves: acknowledged");
                Token::record(&mut token.acknowledged, from, to);
                token.likely_place = to;
            }
            None => {
                self.recorder.count("moves: unknown");
                Token::record(&mut token.unknown, from, to);
            }
        }
    }

    /// Call it when the cluster is healthy. It leaves the databases empty, so that they take nothing of `maxmemory`.
    pub async fn finish(&self, nodes: &[NodeId]) -> Result<(), String> {
        let moves = self.acknowledged_moves();
        for token in self.tokens.take() {
            token.check(nodes).await?;
        }
        if moves < MOVES_MIN {
            return Err(format!("only {moves} moves were acknowledged"));
        }
        // The race is closest on a node that leads the databases.
        for node in nodes {
            flush_during_moves(nodes, *node).await?;
        }
        send_until_answered(nodes, FOR_MOVES[0], "FLUSHDB").await?;
        Ok(())
    }
}

/// A key has either moved before the flush of its database, or never arrives.
async fn flush_during_moves(nodes: &[NodeId], flusher: NodeId) -> Result<(), String> {
    const INTERVAL: Duration = Duration::from_millis(3);
    let [_, source, destination] = FOR_MOVES;
    let pairs = String::from_iter((0..FLUSHED_KEYS).map(|key| format!(" #{key} x")));
    send_until_answered(nodes, source, &format!("MSET{pairs}")).await?;
    let move_key = async |key: u32| {
        sleep(key * INTERVAL).await;
        send(nodes[key as usize % nodes.len()], source, &format!("MOVE #{key} {destination}")).await
    };
    let flush = async {
        sleep(FLUSHED_KEYS / 2 * INTERVAL).await;
        send_until_answered(&[flusher], source, &format!("FLUSHDB;SELECT {destination};DBSIZE")).await
    };
    let (_, after_flush) = join(join_all((0..FLUSHED_KEYS).map(move_key)), flush).await;
    let after_flush = after_flush?;
    let after_moves = send_until_answered(nodes, destination, "DBSIZE").await?;
    if after_flush != after_moves {
        return Err(format!("{after_flush} keys had moved when their database was flushed, but {after_moves} later"));
    }
    send_until_answered(nodes, destination, "FLUSHDB").await.map(drop)
}
