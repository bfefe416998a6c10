//! Random writes and queries, and an oracle that answers the queries from plain reads of all documents.
//!
//! The oracle needs no model of the writes, so keys may expire, be evicted or return from a backup at any time.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use crate::resp::Reply;

const KEYS: usize = 48;
/// Words with the same first three letters have the same stem.
const WORDS: [&str; 6] = ["run", "runs", "running", "walk", "walked", "sky"];
const FIELDS: [&str; 4] = ["t", "n", "x", "v"];
const TYPES: [&str; 4] = ["TAG INDEXMISSING", "NUMERIC", "TEXT", "VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2"];
/// Each is also the name of an index.
pub const KINDS: [&str; 2] = ["HASH", "JSON"];

#[derive(Clone, PartialEq, Debug)]
pub struct Document {
    name: String,
    kind: &'static str,
    tags: Option<String>,
    number: Option<i64>,
    words: Vec<String>,
    vector: Option<i64>,
}

/// All keys start with this prefix.
#[derive(Clone, Copy)]
pub struct Workload(pub &'static str);

impl Workload {
    pub fn create(self, kind: &str) -> String {
        let path = if kind == "JSON" { "$." } else { "" };
        let fields = FIELDS.iter().zip(TYPES).map(|(name, field_type)| format!(" {path}{name} AS {name} {field_type}"));
        format!("FT.CREATE {kind} ON {kind} PREFIX 1 {}:in SCHEMA{}", self.0, String::from_iter(fields))
    }

    /// The last keys are outside the indexes.
    fn key(self, number: usize) -> String {
        format!("{}:{}{number}{{{}}}", self.0, if number < KEYS { "in" } else { "out" }, number % 4)
    }

    pub fn write(self, rng: &mut StdRng) -> String {
        let number = rng.random_range(0..KEYS + 4);
        let key = self.key(number);
        let other = self.key(number % 4 + 4 * rng.random_range(0..=KEYS / 4));
        let [first, second] = [(); 2].map(|()| rng.random_range('a'..='d'));
        let text = [(); 3].map(|()| *WORDS.choose(rng).unwrap()).join("-");
        let value = rng.random_range(-9..10);
        let vector = rng.random_range('a'..='z');
        let field = FIELDS.choose(rng).unwrap();
        let ttl = rng.random_range(1..40);
        match rng.random_range(0..22) {
            0..8 => format!("HSET {key} t {first},{second} n {value} x {text} v {vector}"),
            8..10 => {
                let table =
                    format!("t = {{'{first}', '{second}'}}, n = {value}, x = '{text}', v = {{{}}}", vector as u8);
                let script = format!("redis.call('json.set', KEYS[1], '$', cjson.encode({{{table}}}))");
                format!("EVAL \"redis.call('del', KEYS[1]) {script}\" 1 {key}")
            }
            10 => format!("HINCRBY {key} n 1"),
            11 => format!("HSET {key} n invalid"),
            12 => format!("HDEL {key} {field}"),
            13 => format!("HPEXPIRE {key} {ttl} FIELDS 1 {field}"),
            14 => format!("JSON.SET {key} $.n {value}"),
            15 => format!("JSON.DEL {key} $.{field}"),
            16 => format!("PEXPIRE {key} {ttl}"),
            17 => format!("RENAME {key} {other}"),
            18 => format!("COPY {key} {other} REPLACE"),
            19 => format!("SET {key} string PX {ttl}"),
            20 => format!("DEL {key}"),
            // The leader lacks the reply of INFO, so it rolls the first run back.
            _ => {
                let script = "redis.call('hset', KEYS[1], 't', 'a') redis.call('rename', KEYS[1], KEYS[2])";
                format!("EVAL \"{script} redis.call('info', 'server')\" 2 {key} {other}")
            }
        }
    }

    pub fn reads(self) -> Vec<String> {
        (0..KEYS)
            .flat_map(|number| ["HGETALL", "JSON.GET"].map(|read| format!("{read} {}", self.key(number))))
            .collect()
    }

    /// From the replies to [`Workload::reads`]. `None` if one has failed.
    pub fn documents(self, replies: &[Reply]) -> Option<Vec<Document>> {
        let mut documents = vec![];
        for (position, reply) in replies.iter().enumerate() {
            let fields: Value = match reply {
                Reply::Error(error) if !error.starts_with("WRONGTYPE") => return None,
                Reply::Bulk(text) => serde_json::from_slice(text).unwrap(),
                Reply::Array(words) if !words.is_empty() => {
                    let convert = |name: String, value: String| match &*name {
                        "n" => (name, value.parse::<i64>().map_or(json!(value), Value::from)),
                        "v" => (name, json!(value.as_bytes())),
                        _ => (name, json!(value)),
                    };
                    words.chunks(2).map(|pair| convert(text(&pair[0]), text(&pair[1]))).collect()
                }
                _ => continue,
            };
            documents.extend((!fields["n"].is_string()).then(|| Document {
                name: self.key(position / 2),
                kind: KINDS[position % 2],
                tags: fields.get("t").map(Value::to_string),
                number: fields["n"].as_i64(),
                words: fields["x"].as_str().unwrap_or_default().split('-').map(String::from).collect(),
                vector: fields["v"][0].as_i64(),
            }));
        }
        Some(documents)
    }
}

fn text(reply: &Reply) -> String {
    reply.to_string().trim_matches('"').into()
}

fn distance(document: &Document) -> Option<i64> {
    Some((document.vector? - i64::from(b'm')).pow(2))
}

type Predicate = Box<dyn Fn(&Document) -> bool>;

fn condition(rng: &mut StdRng, depth: usize) -> (String, Predicate) {
    let tag = rng.random_range('a'..='e');
    let low = rng.random_range(-12..9);
    let size = rng.random_range(0..20);
    let pair @ [word, next] = [(); 2].map(|()| *WORDS.choose(rng).unwrap());
    let has_word =
        |test: fn(&str, &str) -> bool| Box::new(move |it: &Document| it.words.iter().any(|own| test(own, word)));
    match rng.random_range(0..if depth == 0 { 10 } else { 22 }) {
        0 | 1 => (format!("@t:{{{tag}}}"), Box::new(move |it| it.tags.as_ref().is_some_and(|tags| tags.contains(tag)))),
        2 | 3 => {
            let range = low + 1..=low + size;
            (
                format!("@n:[({low} {}]", low + size),
                Box::new(move |it| it.number.is_some_and(|own| range.contains(&own))),
            )
        }
        4 => (word.into(), has_word(|own, word| own.starts_with(&word[..3]))),
        5 => (format!("@x:{word}*"), has_word(|own, word| own.starts_with(word))),
        6 => (format!("'{word} {next}'"), Box::new(move |it| it.words.windows(2).any(|own| own == pair))),
        7 => ("ismissing(@t)".into(), Box::new(|it| it.tags.is_none())),
        8 => (format!("@v:[VECTOR_RANGE {size} $v]"), Box::new(move |it| distance(it).is_some_and(|own| own <= size))),
        9 => ("*".into(), Box::new(|_| true)),
        operator => {
            let (left, is_left) = condition(rng, depth - 1);
            let (right, is_right) = condition(rng, depth - 1);
            match operator {
                10..14 => (format!("({left} {right})"), Box::new(move |it| is_left(it) && is_right(it))),
                14..18 => (format!("({left} | {right})"), Box::new(move |it| is_left(it) || is_right(it))),
                18 => (format!("({left} ~{right})"), is_left),
                _ => (format!("-{left}"), Box::new(move |it| !is_left(it))),
            }
        }
    }
}

pub struct Query {
    pub command: String,
    kind: &'static str,
    predicate: Predicate,
    /// The rows are in ascending order of this.
    rank: fn(&Document) -> i64,
    nearest: Option<usize>,
    offset: usize,
    count: usize,
}

impl Query {
    pub fn random(rng: &mut StdRng) -> Query {
        let kind = KINDS[usize::from(rng.random_ratio(1, 4))];
        let (mut text, predicate) = condition(rng, 3);
        // Many tags make the search run on a pinned view.
        if rng.random_ratio(1, 5) {
            text += &format!(" | @t:{{z{}}}", String::from_iter((0..140).map(|number| format!("|{number}"))));
        }
        let nearest = rng.random_ratio(1, 4).then(|| rng.random_range(0..12));
        let (search, rank): (_, fn(&Document) -> i64) = match nearest {
            Some(count) => (format!("\"({text})=>[KNN {count} @v $v]\""), |it| distance(it).unwrap()),
            None if rng.random() => (format!("\"{text}\" SORTBY n DESC"), |it| it.number.map_or(i64::MAX, |own| -own)),
            None => (format!("\"{text}\""), |_| 0),
        };
        let offset = *[0, 0, 3].choose(rng).unwrap();
        let count = *[0, 4, KEYS, KEYS].choose(rng).unwrap();
        let command = format!("FT.SEARCH {kind} {search} RETURN 1 n LIMIT {offset} {count} PARAMS 2 v m DIALECT 2");
        Query { command, kind, predicate, rank, nearest, offset, count }
    }

    /// Rows of equal rank may be in any order.
    pub fn check(&self, reply: &Reply, documents: &[Document]) -> Result<(), String> {
        let mut matches = Vec::from_iter(documents.iter().filter(|it| it.kind == self.kind && (self.predicate)(it)));
        matches.retain(|it| self.nearest.is_none() || it.vector.is_some());
        matches.sort_by_key(|it| (self.rank)(it));
        let total = matches.len().min(self.nearest.unwrap_or(KEYS));
        let expected = matches[..total].iter().skip(self.offset).take(self.count).map(|it| Some((self.rank)(it)));
        let mut unused = matches.clone();
        let rank_of = |row: &[Reply]| {
            let document = unused.extract_if(.., |it| it.name == text(&row[0])).next()?;
            let fields = document.number.map_or("[]".into(), |number| format!("[\"n\", \"{number}\"]"));
            (row[1].to_string() == fields).then(|| (self.rank)(document))
        };
        match reply {
            Reply::Array(all)
                if all[0] == Reply::Integer(total as i64) && all[1..].chunks(2).map(rank_of).eq(expected) =>
            {
                Ok(())
            }
            _ => Err(format!("{} replies {reply}, but a scan finds {matches:?}", self.command)),
        }
    }
}
