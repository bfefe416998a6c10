//! Translates transactions to Redis commands, and replies to outcomes.

use kv_checkers::history::transactions::{Element, Form, ListId, Operation, Outcome, Tag, Value};
use kv_test_support::resp::Reply;
use rand::RngExt;
use rand::rngs::StdRng;

const QUEUES: u32 = 3;
const ELEMENT_BYTES: usize = 6;
/// A list of five such elements is stored in pages.
const LARGE_ELEMENT_BYTES: usize = 900;
/// The errors that guarantee that a request had no effect.
const REFUSALS: [&str; 3] = ["NOREPLICAS", "TRYAGAIN", "EXECABORT"];

/// Whether the list is stored as a string of fixed-width elements.
pub fn is_string(list: ListId) -> bool {
    list % 3 == 1
}

/// Adds the hash tag to each key in `text`.
pub fn with_tag(text: String, tag: Tag) -> String {
    let Some(tag) = tag else { return text };
    ["list", "queue", "scratch"].iter().fold(text, |text, name| text.replace(name, &format!("{{{tag}}}{name}")))
}

pub struct Request {
    pub tag: Tag,
    pub form: Form,
    pub operations: Vec<Operation>,
    /// The commands of each operation.
    commands: Vec<Vec<String>>,
}

impl Request {
    /// With [`Form::Command`], several operations must all be reads of strings.
    pub fn new(tag: Tag, form: Form, operations: Vec<Operation>, rng: &mut StdRng) -> Request {
        let commands = operations.iter().map(|operation| commands(*operation, form, rng));
        let commands = commands.map(|lines| lines.into_iter().map(|line| with_tag(line, tag)).collect()).collect();
        Request { tag, form, operations, commands }
    }

    /// The commands whose replies the client awaits before it sends [`Request::lines`].
    pub fn watch_lines(&self) -> Option<[String; 2]> {
        let (Form::Watch, Operation::Read(list)) = (self.form, self.operations[0]) else { return None };
        Some([with_tag(format!("WATCH list{list}"), self.tag), self.commands[0][0].clone()])
    }

    pub fn lines(&self) -> Vec<String> {
        let commands = self.commands.iter().skip(usize::from(self.form == Form::Watch)).flatten().cloned();
        match self.form {
            Form::Command if self.operations.len() == 1 => commands.collect(),
            Form::Command => vec![format!("MGET{}", commands.collect::<String>().replace("GET", ""))],
            Form::Multi | Form::Watch => ["MULTI".into()].into_iter().chain(commands).chain(["EXEC".into()]).collect(),
            Form::Script => {
                let calls: Vec<_> =
                    commands.map(|line| format!("redis.call('{}')", line.replace(' ', "','"))).collect();
                vec![format!("EVAL \"return {{{}}}\" 0", calls.join(","))]
            }
        }
    }

    /// Interprets the reply to the last line. `watched` is the reply to the read of the watched list.
    pub fn outcome(&self, watched: Option<Reply>, reply: &Reply) -> Outcome {
        let replies = match reply {
            Reply::Error(error) if error.starts_with("UNKNOWN") => return Outcome::Unknown(error.clone()),
            Reply::Error(error) if self.is_refusal(error) => return Outcome::Refused(error.clone()),
            Reply::Null if self.form == Form::Watch => return Outcome::Refused("WATCH aborted".into()),
            _ if self.form == Form::Command && self.operations.len() == 1 => vec![reply.clone()],
            Reply::Array(replies) => watched.into_iter().chain(replies.iter().cloned()).collect(),
            _ => vec![],
        };
        let invalid = || Outcome::Invalid(format!("{:?} {:?}: {reply}", self.form, self.operations));
        self.values(&replies).map_or_else(invalid, Outcome::Committed)
    }

    fn is_refusal(&self, error: &str) -> bool {
        REFUSALS.iter().any(|code| error.starts_with(code))
            || (self.operations == [Operation::Move] && error == "ERR no such key")
    }

    fn values(&self, mut replies: &[Reply]) -> Option<Vec<Value>> {
        if replies.iter().any(|reply| matches!(reply, Reply::Error(_))) {
            return None;
        }
        let mut values = vec![];
        for (operation, commands) in self.operations.iter().zip(&self.commands) {
            let (own, rest) = replies.split_at_checked(commands.len())?;
            values.push(value(*operation, own)?);
            replies = rest;
        }
        replies.is_empty().then_some(values)
    }
}

fn commands(operation: Operation, form: Form, rng: &mut StdRng) -> Vec<String> {
    let from = rng.random_range(0..QUEUES);
    let to = (from + rng.random_range(1..QUEUES)) % QUEUES;
    let is_alone = form == Form::Command;
    vec![match operation {
        Operation::Append(list, element) if is_string(list) => format!("APPEND list{list} {}", encode(element, false)),
        Operation::Append(list, element) => return push(list, element, is_alone, rng),
        Operation::Read(list) if is_string(list) => format!("GET list{list}"),
        Operation::Read(list) => format!("LRANGE list{list} 0 -1"),
        Operation::Enqueue(element) => format!("RPUSH queue{to} {}", encode(element, rng.random())),
        Operation::Dequeue if is_alone => format!("BLPOP queue{from} queue{to} 0.3"),
        Operation::Dequeue => format!("LPOP queue{from}"),
        Operation::Move if is_alone && rng.random() => format!("RENAMENX queue{from} queue{to}"),
        Operation::Move if is_alone && rng.random() => format!("BLMOVE queue{from} queue{to} LEFT RIGHT 0.2"),
        Operation::Move => format!("LMOVE queue{from} queue{to} LEFT RIGHT"),
        Operation::ReadQueues => return (0..QUEUES).map(|queue| format!("LRANGE queue{queue} 0 -1")).collect(),
    }]
}

/// Equivalent ways to append to a list. The last command returns its length.
fn push(list: ListId, element: Element, is_alone: bool, rng: &mut StdRng) -> Vec<String> {
    let (key, element) = (format!("list{list}"), encode(element, list.is_multiple_of(3)));
    let (push, length) = (format!("RPUSH {key} {element}"), format!("LLEN {key}"));
    match rng.random_range(0..6) {
        0 if !is_alone => vec![push, format!("RENAME {key} scratch"), format!("RENAME scratch {key}"), length],
        1 if !is_alone => vec![format!("RPUSH scratch {element}"), format!("LMOVE scratch {key} LEFT RIGHT"), length],
        _ => vec![push],
    }
}

fn value(operation: Operation, replies: &[Reply]) -> Option<Value> {
    let elements = match (operation, replies.last()?) {
        (Operation::Append(list, _), Reply::Integer(length)) => {
            return Some(Value::Length(*length as usize / if is_string(list) { ELEMENT_BYTES } else { 1 }));
        }
        (Operation::Append(..), _) => None,
        (Operation::Enqueue(_) | Operation::Move, _) => return Some(Value::Ignored),
        (Operation::Read(_), Reply::Bulk(string)) => string.chunks(ELEMENT_BYTES).map(decode).collect(),
        (Operation::Dequeue, Reply::Array(key_and_element)) => elements(key_and_element.get(1..)?),
        _ => elements(replies),
    };
    elements.map(Value::Elements)
}

fn elements(replies: &[Reply]) -> Option<Vec<Element>> {
    let mut all = vec![];
    for reply in replies {
        match reply {
            Reply::Null => {}
            Reply::Bulk(bytes) => all.push(decode(bytes)?),
            Reply::Array(nested) => all.extend(elements(nested)?),
            _ => return None,
        }
    }
    Some(all)
}

fn encode(element: Element, is_large: bool) -> String {
    format!("{element:0ELEMENT_BYTES$}").repeat(if is_large { LARGE_ELEMENT_BYTES / ELEMENT_BYTES } else { 1 })
}

fn decode(bytes: &[u8]) -> Option<Element> {
    let element = std::str::from_utf8(bytes.get(..ELEMENT_BYTES)?).ok()?.parse().ok()?;
    (encode(element, bytes.len() > ELEMENT_BYTES).as_bytes() == bytes).then_some(element)
}
