//! The data and the requests of each job.
//!
//! In a word of a command, a final `?9` is a random number below 9, and `%` the number of a key or element. The word
//! `*9` is 9 random bytes, and `=` repeats the request's first key.

use std::time::UNIX_EPOCH;

use rand::RngExt;
use rand::rngs::SmallRng;

use crate::driver::Command;

const LARGE: usize = 300_000;
const ELEMENTS_PER_COMMAND: usize = 500;
/// Admits 50 requests in any second.
const LIMITER: &str = "local key, now = KEYS[1], ARGV[1]
    redis.call('zremrangebyscore', key, 0, now - 1000)
    local admitted = redis.call('zcard', key)
    if admitted < 50 then redis.call('zadd', key, now, ARGV[2]) end
    redis.call('expire', key, 60)
    return admitted";

/// Some data, and the name and the commands of each job that uses it.
pub struct JobGroup {
    /// The number of keys, and the start of the command that writes one.
    keys: (usize, &'static str),
    /// The number of elements of each, and the words of one.
    elements: (usize, &'static str),
    pub jobs: &'static [(&'static str, &'static str)],
}

pub const GROUPS: [JobGroup; 15] = [
    JobGroup {
        keys: (0, ""),
        elements: (0, ""),
        jobs: &[
            ("SETEX 1 kB", "SETEX session:?1000000 600 *1000"),
            ("XADD capped", "XADD events MAXLEN 1000 * body *200"),
            ("rate limiter", "EVAL LIMITER 1 limit:?200 NOW ?1000000000"),
        ],
    },
    JobGroup { keys: (10_000, "SET small:%"), elements: (1, "*100"), jobs: &[("MGET 100", "MGET SMALL_KEYS")] },
    JobGroup {
        keys: (1, "SETBIT seen"),
        elements: (1, "32000000 1"),
        jobs: &[("SETBIT 4 MB", "SETBIT seen ?32000000 1"), ("GETBIT 4 MB", "GETBIT seen ?32000000")],
    },
    JobGroup {
        keys: (50, "PFADD visitors:%"),
        elements: (5000, "%"),
        jobs: &[("PFADD", "PFADD visitors:?50 *12"), ("PFCOUNT", "PFCOUNT visitors:0")],
    },
    JobGroup {
        keys: (2000, "HSET user:%"),
        elements: (50, "field% *40"),
        jobs: &[("HSET 1 of 50", "HSET user:?2000 field?50 *40"), ("HGETALL 50", "HGETALL user:?2000")],
    },
    JobGroup {
        keys: (1, "HSET counts"),
        elements: (LARGE, "item:% 0"),
        jobs: &[("HINCRBY large", "HINCRBY counts item:?300000 1")],
    },
    JobGroup { keys: (1, "SADD urls"), elements: (LARGE, "*20"), jobs: &[("SADD large", "SADD urls *20")] },
    JobGroup {
        keys: (1, "ZADD board"),
        elements: (LARGE, "?1000000 player:%"),
        jobs: &[
            ("ZINCRBY large", "ZINCRBY board ?1000 player:?300000"),
            ("ZREVRANK large", "ZREVRANK board player:?300000"),
            ("ZREVRANGE 100", "ZREVRANGE board 0 99 WITHSCORES"),
        ],
    },
    JobGroup { keys: (1, "LPUSH jobs"), elements: (20_000, "*300"), jobs: &[("queue", "LPUSH jobs *300; RPOP =")] },
    JobGroup {
        keys: (500, "LPUSH feed:%"),
        elements: (200, "*100"),
        jobs: &[("capped feed", "LPUSH feed:?500 *100; LTRIM = 0 199")],
    },
    JobGroup {
        keys: (1000, "SET text:%"),
        elements: (1, "DOCUMENT"),
        jobs: &[("GET 5 kB", "GET text:?1000"), ("SET 5 kB", "SET text:?1000 DOCUMENT")],
    },
    JobGroup {
        keys: (1000, "JSON.SET doc:%"),
        elements: (1, "$ DOCUMENT"),
        jobs: &[
            ("JSON.GET 5 kB", "JSON.GET doc:?1000"),
            ("JSON.SET 5 kB", "JSON.SET doc:?1000 $ DOCUMENT"),
            ("JSON path", "JSON.SET doc:?1000 $.items[20].id ?1000000"),
        ],
    },
    JobGroup {
        keys: (1, "BF.INSERT filter CAPACITY 10000000 ITEMS"),
        elements: (10_000, "%"),
        jobs: &[("BF.ADD large", "BF.ADD filter *12")],
    },
    // These come last, so that no smaller job pays for their compactions.
    JobGroup { keys: (50, "SET log:%"), elements: (1, "*200000"), jobs: &[("APPEND 200 kB", "APPEND log:?50 *30")] },
    JobGroup {
        keys: (200, "SET page:%"),
        elements: (1, "*50000"),
        jobs: &[
            ("GET 50 kB", "GET page:?200"),
            ("EXPIRE 50 kB", "EXPIRE page:?200 600"),
            ("SET 50 kB", "SET page:?100000 *50000"),
        ],
    },
];

impl JobGroup {
    /// Most packages of Redis lack the modules.
    pub fn needs_module(&self) -> bool {
        self.keys.1.contains('.')
    }

    /// The commands that write the data.
    pub fn data(&self, rng: &mut SmallRng) -> Vec<Command> {
        let (keys, start) = self.keys;
        let (elements, element) = self.elements;
        let mut commands = vec![];
        for key in 0..keys {
            for first in (0..elements).step_by(ELEMENTS_PER_COMMAND) {
                let command = commands.push_mut(expand(start, key, rng));
                for number in first..elements.min(first + ELEMENTS_PER_COMMAND) {
                    command.extend(expand(element, number, rng));
                }
            }
        }
        commands
    }
}

pub fn request(text: &str, rng: &mut SmallRng) -> Vec<Command> {
    let mut commands = Vec::from_iter(text.split("; ").map(|command| expand(command, 0, rng)));
    let key = commands[0][1].clone();
    for command in commands.iter_mut().filter(|command| command[1] == b"=") {
        command[1] = key.clone();
    }
    commands
}

/// About 5 kB.
fn document(rng: &mut SmallRng) -> String {
    let items = (0..50).map(|_| {
        let id = rng.random_range(0..1_000_000);
        let name = rng.random::<u128>();
        format!(r#"{{"id":{id},"name":"{name:032x}","price":{}.5,"tags":["a","b"],"sold":false}}"#, id % 1000)
    });
    format!(r#"{{"items":[{}]}}"#, Vec::from_iter(items).join(","))
}

fn expand(text: &str, number: usize, rng: &mut SmallRng) -> Command {
    let mut words = vec![];
    for word in text.split(' ') {
        let split = |mark| word.split_once(mark).and_then(|(start, size)| Some((start, size.parse::<usize>().ok()?)));
        match word {
            "LIMITER" => words.push(LIMITER.into()),
            "DOCUMENT" => words.push(document(rng).into()),
            "NOW" => words.push(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().to_string().into()),
            "SMALL_KEYS" => words.extend((0..100).flat_map(|_| expand("small:?10000", 0, rng))),
            _ if let Some((start, end)) = split('?') => {
                words.push(format!("{start}{}", rng.random_range(0..end)).into())
            }
            _ if let Some((_, bytes)) = split('*') => rng.fill(&mut words.push_mut(vec![0; bytes])[..]),
            _ => words.push(word.replace('%', &number.to_string()).into()),
        }
    }
    words
}
