//! The commands that `kv-bench collections` measures. None of them changes the size of its collection for long.

use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};

use crate::driver::Command;

/// Its bucket has `collections = merge`.
pub const MERGE_DATABASE: &str = "1";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    Set,
    Get,
    HashSet,
    HashGet,
    SortedSetAdd,
    SortedSetRank,
    /// Counted as two operations.
    PushAndPop,
}

impl Operation {
    pub const ON_COLLECTIONS: [Operation; 5] = [
        Operation::HashSet,
        Operation::HashGet,
        Operation::SortedSetAdd,
        Operation::SortedSetRank,
        Operation::PushAndPop,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Operation::Set => "SET",
            Operation::Get => "GET",
            Operation::HashSet => "HSET",
            Operation::HashGet => "HGET",
            Operation::SortedSetAdd => "ZADD",
            Operation::SortedSetRank => "ZRANK",
            Operation::PushAndPop => "LPUSH/RPOP",
        }
    }

    pub fn is_write(self) -> bool {
        !matches!(self, Operation::Get | Operation::HashGet | Operation::SortedSetRank)
    }

    /// The string operation that this one is compared with.
    pub fn baseline(self) -> Operation {
        if self.is_write() { Operation::Set } else { Operation::Get }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Workload {
    pub operation: Operation,
    pub elements: u32,
    /// Whether the key is in [`MERGE_DATABASE`].
    pub merges: bool,
}

impl Workload {
    /// The command that starts each connection.
    pub fn select(self) -> Command {
        vec!["SELECT".into(), if self.merges { MERGE_DATABASE } else { "0" }.into()]
    }

    /// For a write workload, the commands that create a client's key with `batch` elements each.
    pub fn fill(self, client: usize, batch: u32) -> impl Iterator<Item = Command> {
        (0..self.elements).step_by(batch as usize).map(move |start| {
            let mut rng = SmallRng::seed_from_u64(start.into());
            let mut commands =
                (start..self.elements.min(start + batch)).map(|index| self.command(client, index, rng.random()));
            let mut merged = commands.next().expect("a batch is not empty");
            merged.extend(commands.flat_map(|command| command.into_iter().skip(2)));
            merged
        })
    }

    /// The commands of one operation on a random element. Every write changes its element.
    pub fn commands(self, client: usize, rng: &mut impl Rng) -> Vec<Command> {
        let mut commands = vec![self.command(client, rng.random_range(0..self.elements), rng.random())];
        if self.operation == Operation::PushAndPop {
            commands.push(vec!["RPOP".into(), commands[0][1].clone()]);
        }
        commands
    }

    fn command(self, client: usize, index: u32, number: u32) -> Command {
        let (element, value) = (format!("element:{index:08}"), format!("{number:016}"));
        let (name, kind, arguments) = match self.operation {
            Operation::Set => ("SET", "string", vec![value]),
            Operation::Get => ("GET", "string", vec![]),
            Operation::HashSet => ("HSET", "hash", vec![element, value]),
            Operation::HashGet => ("HGET", "hash", vec![element]),
            Operation::SortedSetAdd => ("ZADD", "zset", vec![number.to_string(), element]),
            Operation::SortedSetRank => ("ZRANK", "zset", vec![element]),
            Operation::PushAndPop => ("LPUSH", "list", vec![value]),
        };
        let key = format!("bench-{kind}-{}-{client}", self.elements);
        [name.into(), key].into_iter().chain(arguments).map(String::into_bytes).collect()
    }
}
