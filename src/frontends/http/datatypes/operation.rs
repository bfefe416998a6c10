//! Translates between Riak's JSON for data types and Redis commands and values.
//!
//! Riak names a map's field with its type, as in `visits_counter`. A register is the hash field without that suffix, so
//! that both APIs use the same name. Counters and flags keep theirs. A flag is enabled while its field exists.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kv_core::collection::{AnyContents, Contents};
use kv_core::key::Key;
use kv_core::request::Failure;
use kv_core::version::Context;
use serde_json::{Map, Value, json};

use super::parse_counter;
use crate::error::{HttpError, HttpResult};

const REGISTER: &str = "_register";
const COUNTER: &str = "_counter";
const FLAG: &str = "_flag";
const SET_OPERATIONS: [&str; 5] = ["add", "add_all", "remove", "remove_all", "update"];

type Command = Vec<Bytes>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataType {
    Counter,
    Set,
    Map,
}

/// Whether KV supports this value of the property `datatype`.
pub fn is_data_type(name: &str) -> bool {
    DataType::named(name).is_some()
}

impl DataType {
    pub fn named(name: &str) -> Option<DataType> {
        match name {
            "counter" => Some(DataType::Counter),
            "set" => Some(DataType::Set),
            "map" => Some(DataType::Map),
            _ => None,
        }
    }

    pub fn empty_json(self) -> Bytes {
        match self {
            DataType::Counter => r#"{"type":"counter","value":0}"#,
            DataType::Set => r#"{"type":"set","value":[]}"#,
            DataType::Map => r#"{"type":"map","value":{}}"#,
        }
        .into()
    }
}

/// One meaning of a request body.
#[derive(Debug)]
pub struct Update {
    pub data_type: DataType,
    /// Empty if the update changes nothing.
    pub commands: Vec<Command>,
}

/// Returns the meaning of a body, and a second one if its form fits both a map and a set.
pub fn parse(key: &Key, body: &[u8]) -> HttpResult<(Update, Option<Update>)> {
    let counter = |operation| {
        Ok((Update { data_type: DataType::Counter, commands: vec![vec!["incrby".into(), amount(&operation)?]] }, None))
    };
    let operation: Value = serde_json::from_slice(body).map_err(|error| invalid(format!("it is not JSON: {error}")))?;
    let Value::Object(mut members) = operation else { return counter(operation) };
    let context = members.remove("context").map(|context| observed(key, &context)).transpose()?;
    if members.contains_key("increment") || members.contains_key("decrement") {
        return counter(members.into());
    }
    let as_set = |members| Ok(Update { data_type: DataType::Set, commands: set_commands(members, context.as_ref())? });
    let as_map = |members| Ok(Update { data_type: DataType::Map, commands: map_commands(members, context.as_ref())? });
    let updates_fields = members
        .get("update")
        .and_then(Value::as_object)
        .is_some_and(|updates| updates.keys().any(|name| !SET_OPERATIONS.contains(&name.as_str())));
    // A set's "remove" takes one string, and a map's also an array.
    if updates_fields || members.get("remove").is_some_and(Value::is_array) {
        return Ok((as_map(members)?, None));
    }
    let may_be_map = members.keys().all(|name| name == "remove" || name == "update");
    let map: Option<HttpResult<_>> = may_be_map.then(|| as_map(members.clone()));
    let set: HttpResult<_> = as_set(members);
    Ok(match map {
        Some(Ok(map)) => (map, set.ok()),
        _ => (set?, None),
    })
}

fn set_commands(mut members: Map<String, Value>, context: Option<&Bytes>) -> HttpResult<Vec<Command>> {
    let mut names = |one, all| -> HttpResult<Vec<Bytes>> {
        let names = [strings(members.remove(one))?, strings(members.remove(all))?].concat();
        Ok(names.into_iter().map(Bytes::from).collect())
    };
    let (removed, added) = (names("remove", "remove_all")?, names("add", "add_all")?);
    let addition = (!added.is_empty()).then(|| [vec!["sadd".into()], added].concat());
    let mut commands: Vec<_> = removal("SET", "srem", removed, context).into_iter().chain(addition).collect();
    let nested = match members.remove("update") {
        Some(Value::Array(operations)) => operations,
        other => Vec::from_iter(other),
    };
    for operation in nested {
        let Value::Object(operation) = operation else { return Err(invalid("\"update\" must be an object")) };
        commands.extend(set_commands(operation, context)?);
    }
    refuse_others(&members).map(|()| commands)
}

fn map_commands(mut members: Map<String, Value>, context: Option<&Bytes>) -> HttpResult<Vec<Command>> {
    let removed = strings(members.remove("remove"))?;
    let mut removed = removed.iter().map(|name| hash_field(name)).collect::<Result<Vec<_>, _>>()?;
    let updates = map_updates(members.remove("update").unwrap_or_else(|| json!({})), &mut removed)?;
    refuse_others(&members)?;
    Ok(removal("HASH", "hdel", removed, context).into_iter().chain(updates).collect())
}

fn removal(kind: &'static str, plain: &'static str, names: Vec<Bytes>, context: Option<&Bytes>) -> Option<Command> {
    match context {
        _ if names.is_empty() => None,
        Some(context) => Some([vec!["kv.remove".into(), kind.into(), context.clone()], names].concat()),
        None => Some([vec![plain.into()], names].concat()),
    }
}

fn refuse_others(members: &Map<String, Value>) -> HttpResult<()> {
    match members.keys().next() {
        Some(other) => Err(invalid(format!("\"{other}\" is unknown, or belongs to another data type"))),
        None => Ok(()),
    }
}

/// Adds the flags that are disabled to `removed`.
fn map_updates(updates: Value, removed: &mut Vec<Bytes>) -> HttpResult<Vec<Command>> {
    let Value::Object(updates) = updates else { return Err(invalid("\"update\" must be an object")) };
    let mut commands = vec![];
    for (name, update) in updates {
        let (field, text) = (hash_field(&name)?, update.get("assign").unwrap_or(&update).as_str());
        match text {
            _ if name.ends_with(COUNTER) => commands.push(vec!["hincrby".into(), field, amount(&update)?]),
            Some(text) if name.ends_with(REGISTER) => commands.push(vec!["hset".into(), field, text.to_owned().into()]),
            Some("enable") => commands.push(vec!["hset".into(), field, "1".into()]),
            Some("disable") => removed.push(field),
            _ if name.ends_with(FLAG) => return Err(invalid(format!("{name} takes \"enable\" or \"disable\""))),
            _ => return Err(invalid(format!("{name} takes a string"))),
        }
    }
    Ok(commands)
}

fn hash_field(name: &str) -> HttpResult<Bytes> {
    let field = match name.strip_suffix(REGISTER) {
        Some(register) if !keeps_suffix(register) => register,
        Some(_) => name,
        None if keeps_suffix(name) => name,
        None if name.ends_with("_set") || name.ends_with("_map") => {
            return Err(invalid(format!("{name}: sets and maps within a map are not supported; use a separate key")));
        }
        None => return Err(invalid(format!("the field {name} must end in {REGISTER}, {COUNTER} or {FLAG}"))),
    };
    Ok(field.to_owned().into())
}

fn keeps_suffix(name: &str) -> bool {
    name.ends_with(COUNTER) || name.ends_with(FLAG)
}

/// A counter's operation, as the decimal number to add.
fn amount(operation: &Value) -> HttpResult<Bytes> {
    let amount = match operation {
        Value::String(word) if word == "increment" => Some(1),
        Value::String(word) if word == "decrement" => Some(-1),
        Value::Object(members) if members.len() == 1 => {
            let number = |name| members.get(name).and_then(Value::as_i64);
            number("increment").or_else(|| number("decrement")?.checked_neg())
        }
        number => number.as_i64(),
    };
    let amount =
        amount.ok_or_else(|| invalid(r#"a counter takes a 64-bit integer, {"increment": N} or {"decrement": N}"#));
    Ok(amount?.to_string().into())
}

/// One string, or an array of them.
fn strings(value: Option<Value>) -> HttpResult<Vec<String>> {
    match value {
        None => Ok(vec![]),
        Some(Value::String(one)) => Ok(vec![one]),
        Some(all) => serde_json::from_value(all).map_err(|_| invalid("members and field names must be strings")),
    }
}

/// The client's causal context, encoded as `kv.remove` expects it.
fn observed(key: &Key, context: &Value) -> HttpResult<Bytes> {
    let bytes = context.as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
    let context = Context::decode(&bytes.ok_or_else(|| invalid("\"context\" must be base64"))?, key);
    Ok(context.map_err(|bad| Failure::BadContext(bad.to_string()))?.encode(&Key::bare("")))
}

fn invalid(reason: impl std::fmt::Display) -> HttpError {
    HttpError::bad_request(format!("invalid data type operation: {reason}; nothing was written"))
}

/// The members `type` and `value` of a JSON object, without its braces. Empty for a type that Riak does not have.
pub fn to_json_members(contents: AnyContents) -> Bytes {
    let Some(contents) = contents.into_plain() else { return Bytes::new() };
    let (name, value) = match contents {
        Contents::Set(members) => {
            let mut members: Vec<_> = members.iter().map(|member| String::from_utf8_lossy(member)).collect();
            members.sort_unstable();
            ("set", json!(members))
        }
        Contents::Hash(fields) => ("map", fields.iter().map(|(f, v)| map_field(f, v)).collect::<Map<_, _>>().into()),
        Contents::SortedSet(_) | Contents::List(_) => return Bytes::new(),
    };
    format!("\"type\":\"{name}\",\"value\":{value}").into()
}

fn map_field(field: &[u8], value: &[u8]) -> (String, Value) {
    let (name, text) = (String::from_utf8_lossy(field).into_owned(), || String::from_utf8_lossy(value).into());
    match parse_counter(value) {
        Some(number) if name.ends_with(COUNTER) => (name, number.into()),
        _ if name.ends_with(FLAG) => (name, true.into()),
        _ if name.strip_suffix(REGISTER).is_some_and(keeps_suffix) => (name, text()),
        _ => (name + REGISTER, text()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(body: &str) -> String {
        let (first, second) = match parse(&Key::bare("k"), body.as_bytes()) {
            Ok(meanings) => meanings,
            Err(error) => return error.reason().into(),
        };
        let line = |words: &Command| String::from_utf8(words.join(&b' ')).unwrap();
        let program = |update: Update| update.commands.iter().map(line).collect::<Vec<_>>().join("; ");
        [first].into_iter().chain(second).map(program).collect::<Vec<_>>().join("|")
    }

    #[test]
    fn operations_become_commands() {
        for (body, commands) in [
            ("-3", "incrby -3"),
            (r#""increment""#, "incrby 1"),
            (r#"{"decrement": 2}"#, "incrby -2"),
            (r#"{"add": "a", "add_all": ["b"], "remove": "c_flag"}"#, "srem c_flag; sadd a b"),
            (r#"{"remove": ["a_register"]}"#, "hdel a"),
            (r#"{"remove": "a_register"}"#, "hdel a|srem a_register"),
            (r#"{"remove": "a"}"#, "srem a"),
            (r#"{"remove": "a_flag", "update": {"b_counter": 1}}"#, "hdel a_flag; hincrby b_counter 1"),
            (r#"{"update": {"add": "a"}}"#, "sadd a"),
            (r#"{"update": [{"add": "a"}, {"remove_all": ["a"]}]}"#, "sadd a; srem a"),
            (r#"{"add_all": [], "remove_all": []}"#, ""),
            (r#"{"update": {}, "remove": []}"#, ""),
            ("{}", "|"),
            (r#"{"update": {"a_counter_register": {"assign": "x"}}}"#, "hset a_counter_register x"),
            (r#"{"update": {"a_flag": "disable", "b_counter": 2}}"#, "hdel a_flag; hincrby b_counter 2"),
        ] {
            assert_eq!(translated(body), commands);
        }
    }

    #[test]
    fn unsupported_operations_are_refused_whole() {
        for (body, reason) in [
            (r#"{"update": {"a_counter": 1, "tags_set": {"add": "x"}}}"#, "not supported"),
            (r#"{"update": {"a": "x"}}"#, "must end in"),
            (r#"{"update": {"a_flag": true}}"#, "\"enable\" or"),
            (r#"{"increment": 1, "add": "x"}"#, "a counter takes"),
            (r#"{"add": "x", "update": {"a_counter": 1}}"#, "another data type"),
            (r#"{"add": "x", "context": "AAAA"}"#, "bad context"),
            (r#"{"add_all": [1]}"#, "must be strings"),
            ("1.5", "a counter takes"),
        ] {
            assert!(translated(body).contains(reason), "{body}: {}", translated(body));
        }
    }
}
