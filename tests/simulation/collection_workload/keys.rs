//! The workload's keys, and the commands that clients send to each.

use kv_core::collection::ContentsKind::{self as Kind, Hash, List, Set, SortedSet};

use self::Step::{Add, Delete, Expire, Move, Pop, Read, Remove};

/// A command without its arguments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    Add,
    Remove,
    Pop,
    /// To the key with this name.
    Move(&'static str),
    Delete,
    Expire,
    Read,
}

#[derive(Clone, Copy, Debug)]
pub struct KeyUse {
    pub name: &'static str,
    pub kind: Kind,
    /// The relative frequency of commands. A rarely written key is left to hints, anti-entropy and transfers.
    pub weight: u32,
    /// Repeating an entry increases its weight.
    pub steps: &'static [Step],
    /// The clients that wait for elements in blocking pops, and so keep the key nearly empty.
    pub waiters: u32,
}

const fn key(name: &'static str, kind: Kind, weight: u32, steps: &'static [Step]) -> KeyUse {
    KeyUse { name, kind, weight, steps, waiters: 0 }
}

/// Keys that grow to some dozen elements.
pub const STORED: &[KeyUse] = &[
    key("hash", Hash, 6, &[Add, Add, Remove, Remove, Read]),
    key("set", Set, 4, &[Add, Add, Remove, Pop, Read]),
    key("zset", SortedSet, 6, &[Add, Add, Add, Remove, Pop, Read]),
    key("list", List, 6, &[Add, Add, Add, Remove, Pop, Read]),
    key("cold-hash", Hash, 1, &[Add, Add, Remove, Read]),
    key("cold-zset", SortedSet, 1, &[Add, Add, Remove, Read]),
];

/// Keys that are deleted, reaped and created again.
pub const TRANSIENT: &[KeyUse] = &[
    key("deleted", Hash, 2, &[Add, Add, Add, Delete, Read]),
    key("cold-deleted", List, 1, &[Add, Delete]),
    key("expired", Set, 1, &[Add, Add, Expire]),
];

/// Reliable queues: consumers move elements to another key, and remove them there by name.
pub const MOVED: &[KeyUse] = &[
    key("jobs", List, 6, &[Add, Move("active-jobs"), Move("active-jobs"), Move("active-jobs")]),
    key("active-jobs", List, 2, &[Remove, Remove, Remove, Read]),
    key("tasks", Set, 4, &[Add, Move("active-tasks"), Move("active-tasks"), Move("active-tasks")]),
    key("active-tasks", Set, 2, &[Remove, Remove, Remove, Read]),
];

pub const AWAITED: &[KeyUse] = &[
    KeyUse { waiters: 2, ..key("queue", List, 2, &[Add]) },
    KeyUse { waiters: 1, ..key("ranked", SortedSet, 2, &[Add]) },
];
