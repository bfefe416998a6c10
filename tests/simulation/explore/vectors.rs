//! Writes vectors to an approximate index with tiny partitions, which therefore split and merge all the time.
//!
//! A vector must be found by its own value once its write is acknowledged, and never after its deletion. A search
//! scans all partitions of so small an index, so a filter with few matches must also return all of them.

use std::collections::BTreeMap;

use kv_test_support::resp::Reply;
use rand::RngExt;
use rand::rngs::StdRng;

use super::durability::KEY_PREFIX;
use super::large_values::send_all;

/// With up to 80, a search would be exact.
const KEYS: usize = 140;
const DIMENSIONS: usize = 6;
const WRITES_PER_ROUND: usize = 24;
const SEARCHES_PER_ROUND: usize = 6;
/// Each has fewer keys than a search returns.
const GROUPS: usize = 16;

#[derive(Default)]
pub struct Vectors {
    /// The keys whose last write was acknowledged: their last vector, and whether they still have it.
    known: BTreeMap<usize, (String, bool)>,
    round: u64,
    /// Each round stores its number. Any other number shows that a late write or a restored backup has changed keys.
    acknowledged_round: u64,
}

fn key(number: usize) -> String {
    format!("{KEY_PREFIX}:vector{number}")
}

fn search(filter: &str, vector: &str) -> String {
    format!("FT.SEARCH vectors \"({filter})=>[KNN 10 @v $v]\" NOCONTENT PARAMS 2 v {vector} DIALECT 2")
}

fn names(reply: &Reply) -> Result<Option<Vec<String>>, String> {
    match reply {
        Reply::Array(rows) => Ok(Some(rows[1..].iter().map(|name| name.to_string().replace('"', "")).collect())),
        Reply::Error(error) if error.starts_with("ERR") => Err(format!("a search: {error}")),
        _ => Ok(None),
    }
}

impl Vectors {
    pub async fn run_round(&mut self, node: u32, rng: &mut StdRng) -> Result<(), String> {
        let written = self.write(node, rng).await;
        let others = (0..SEARCHES_PER_ROUND / 2).map(|_| rng.random_range(0..KEYS));
        let numbers = Vec::from_iter(written.into_iter().take(SEARCHES_PER_ROUND / 2).chain(others));
        self.check(node, &numbers).await
    }

    /// Returns the keys of an acknowledged transaction.
    async fn write(&mut self, node: u32, rng: &mut StdRng) -> Vec<usize> {
        self.round += 1;
        let count = if self.known.len() < KEYS * 3 / 4 { 2 * KEYS } else { WRITES_PER_ROUND };
        // The vectors of a round are close to each other, so that some partitions grow while others shrink.
        let lowest = rng.random_range(b'a'..=b'q');
        let mut writes = BTreeMap::new();
        for number in Vec::from_iter((0..count).map(|_| rng.random_range(0..KEYS))) {
            let mut vector =
                String::from_iter((0..DIMENSIONS - 2).map(|_| char::from(lowest + rng.random_range(0..10))));
            // No two keys have the same vector.
            vector.extend([number / 12, number % 12].map(|digit| char::from(b'a' + digit as u8)));
            match self.known.remove(&number) {
                Some((old, _)) if rng.random_ratio(1, 8) => writes.insert(number, (old, false)),
                _ => writes.insert(number, (vector, true)),
            };
        }
        let options = format!("TYPE UINT8 DIM {DIMENSIONS} DISTANCE_METRIC L2 PARTITION_SIZE 8");
        let mut commands = vec![
            "MULTI".into(),
            format!("FT.CREATE vectors PREFIX 1 {KEY_PREFIX}:vector SCHEMA g NUMERIC v VECTOR HNSW 8 {options}"),
            format!("SET {KEY_PREFIX}:round {} GET", self.round),
        ];
        for (number, (vector, exists)) in &writes {
            let key = key(*number);
            commands.push(if *exists {
                format!("HSET {key} g {} v {vector}", number % GROUPS)
            } else {
                format!("DEL {key}")
            });
        }
        commands.push("EXEC".into());
        let replies = send_all(node, false, &commands).await.unwrap_or_default();
        let Some(Reply::Array(results)) = replies.last() else { return vec![] };
        if !self.is_current(&results[1]) {
            self.known.clear();
        }
        self.acknowledged_round = self.round;
        let numbers = writes.keys().copied().collect();
        self.known.extend(writes);
        numbers
    }

    fn is_current(&self, round: &Reply) -> bool {
        round.to_string() == format!("\"{}\"", self.acknowledged_round)
    }

    async fn check(&self, node: u32, numbers: &[usize]) -> Result<(), String> {
        let known = Vec::from_iter(numbers.iter().filter_map(|number| Some((*number, self.known.get(number)?))));
        let read_round = format!("GET {KEY_PREFIX}:round");
        let mut commands = vec![read_round.clone()];
        for (number, (vector, _)) in &known {
            // A double negation has no postings, so it cannot make the search exact.
            commands.extend([search("*", vector), search(&format!("-(-@g:[{}])", number % GROUPS), "mmmmmm")]);
        }
        commands.push(read_round);
        let Some(replies) = send_all(node, false, &commands).await else { return Ok(()) };
        if !self.is_current(&replies[0]) || !self.is_current(&replies[replies.len() - 1]) {
            return Ok(());
        }
        for ((number, (vector, exists)), replies) in known.into_iter().zip(replies[1..].chunks(2)) {
            let key = key(number);
            if let Some(nearest) = names(&replies[0])?
                && nearest.iter().position(|name| *name == key) != exists.then_some(0)
            {
                return Err(format!("{key} exists: {exists}, but a search for its vector {vector} finds {nearest:?}"));
            }
            if let Some(group) = names(&replies[1])?
                && group.contains(&key) != *exists
            {
                return Err(format!("{key} exists: {exists}, but a search of its group finds {group:?}"));
            }
        }
        Ok(())
    }
}
