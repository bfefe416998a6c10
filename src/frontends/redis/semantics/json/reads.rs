//! The `JSON.*` commands that only read.

use std::collections::HashSet;

use kv_core::collection::Kind;
use kv_json::{Budget, Path, Style, Value, Writer, is_legacy};
use kv_resp::Reply;

use super::{STEP_WORK_BYTES, check_end, load, no_key, no_match, number_reply, optional_path, wrong_type};
use crate::arguments::{Arguments, Keyword, parse_integer};
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;

/// The replies of a command that finds nothing. The commands of RedisJSON differ in these.
#[derive(Clone, Copy)]
enum Missing {
    Null,
    Error,
    /// Null for a legacy path, and otherwise an error.
    ByDialect,
}

#[derive(Clone, Copy)]
struct Query {
    without_key: Missing,
    /// For a legacy path.
    without_match: Missing,
    expected_type: &'static str,
}

const STRINGS: Query =
    Query { without_key: Missing::ByDialect, without_match: Missing::Error, expected_type: "string" };
const ARRAYS: Query = Query { expected_type: "array", ..STRINGS };
const OBJECTS: Query = Query { without_match: Missing::Null, expected_type: "object", ..STRINGS };
const VALUES: Query = Query { without_key: Missing::Null, expected_type: "", ..STRINGS };

/// Matches may overlap, so the size of the document does not bound a reply.
fn reply_bytes_max(entry: &Entry) -> usize {
    2 * entry.blob_bytes_max(Kind::Json).max(entry.collection_bytes_max())
}

fn reply_too_large(bytes_max: usize) -> CommandError {
    CommandError::other(format!("the reply would exceed {bytes_max} bytes; select fewer values"))
}

impl Query {
    fn run(self, path: &[u8], entry: &mut Entry, describe: impl Fn(&Value) -> Option<Reply>) -> CommandResult {
        let text = load(entry)?;
        let budget = &mut Budget::default();
        let result = self.search(text.as_deref(), path, budget, reply_bytes_max(entry), describe);
        entry.charge(STEP_WORK_BYTES * (text.map_or(0, |text| text.len()) + budget.steps));
        result
    }

    fn search(
        self,
        text: Option<&[u8]>,
        path: &[u8],
        budget: &mut Budget,
        bytes_max: usize,
        describe: impl Fn(&Value) -> Option<Reply>,
    ) -> CommandResult {
        let root = match (text, self.without_key, is_legacy(path)) {
            (Some(text), ..) => Value::parse(text)?,
            (None, Missing::Null, _) | (None, Missing::ByDialect, true) => return Ok(Reply::Null),
            (None, ..) => return Err(no_key()),
        };
        let path = Path::parse(path, budget)?;
        let mut replies = vec![];
        let mut bytes_left = bytes_max;
        for value in path.select(&root, budget)? {
            budget.spend(value.weight() / 4)?;
            let reply = describe(value);
            let bytes = reply.as_ref().map_or(0, Reply::weight);
            bytes_left = bytes_left.checked_sub(bytes).ok_or_else(|| reply_too_large(bytes_max))?;
            if path.is_legacy() {
                return reply.ok_or_else(|| wrong_type(self.expected_type, value.type_name()));
            }
            replies.push(reply.unwrap_or(Reply::Null));
        }
        match self.without_match {
            _ if !path.is_legacy() => Ok(Reply::Array(replies)),
            Missing::Error => Err(no_match(&path, "")),
            _ => Ok(Reply::Null),
        }
    }
}

pub fn get(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let mut style = Style::default();
    let mut paths = Vec::<&[u8]>::new();
    while let Some(word) = arguments.optional() {
        match &*Keyword::new(word) {
            "INDENT" => style.indent = arguments.bytes()?,
            "NEWLINE" => style.newline = arguments.bytes()?,
            "SPACE" => style.space = arguments.bytes()?,
            "NOESCAPE" => {}
            "FORMAT" if arguments.skip_keyword("STRING") => {}
            "FORMAT" if !arguments.rest().is_empty() => return Err(CommandError::other("FORMAT must be STRING")),
            _ => paths.push(word),
        }
    }
    if paths.is_empty() {
        paths.push(b".");
    }
    let Some(text) = load(entry)? else { return Ok(Reply::Null) };
    match (&paths[..], style == Style::default()) {
        ([b"."], true) => return Ok(Reply::Bulk(text.into())),
        ([b"$"], true) => return Ok(Reply::Bulk([b"[", &text[..], b"]"].concat().into())),
        _ => {}
    }
    let budget = &mut Budget::default();
    let bytes_max = reply_bytes_max(entry);
    let mut writer = Writer::new(style, bytes_max);
    let result = write_matches(&Value::parse(&text)?, &paths, budget, &mut writer);
    let reply = writer.finish();
    entry.charge(STEP_WORK_BYTES * (text.len() + budget.steps + reply.len()));
    match result {
        Err(error) if error == kv_json::Error::TooLarge(bytes_max).into() => Err(reply_too_large(bytes_max)),
        result => result.map(|()| Reply::Bulk(reply.into())),
    }
}

/// Several paths make an object. One `$` path among them gives all of them its form.
fn write_matches(root: &Value, paths: &[&[u8]], budget: &mut Budget, writer: &mut Writer) -> CommandResult<()> {
    let mut write = |writer: &mut Writer, path, are_legacy| {
        let path = Path::parse(path, budget)?;
        if paths.len() > 1 {
            writer.name(path.text())?;
        }
        let matches = path.select(root, budget)?;
        match are_legacy {
            true => Ok(writer.value(matches.first().ok_or_else(|| no_match(&path, ""))?)?),
            false => Ok(writer.list(b"[]", matches, Writer::value)?),
        }
    };
    let are_legacy = paths.iter().copied().all(is_legacy);
    if let [only] = paths {
        return write(writer, only, are_legacy);
    }
    let mut seen = HashSet::new();
    writer.list(b"{}", paths.iter().filter(|path| seen.insert(**path)), |writer, path| write(writer, path, are_legacy))
}

/// One key of `JSON.MGET`.
pub fn get_or_null(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let path = arguments.bytes()?;
    let bytes_max = reply_bytes_max(entry);
    match entry.collection(Kind::Json) {
        Err(CommandError::WrongType) => Ok(Reply::Null),
        _ if path == "." || !is_legacy(path) => get(&mut Arguments::new("", std::slice::from_ref(path)), entry),
        _ => Query { without_match: Missing::Null, ..VALUES }
            .run(path, entry, |value| value.to_text(bytes_max).ok().map(|text| Reply::Bulk(text.into()))),
    }
}

pub fn type_of(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let query = Query { without_match: Missing::Null, ..VALUES };
    let reply = query.run(optional_path(arguments), entry, |value| Some(Reply::text(value.type_name())))?;
    Ok(Reply::ByProtocol(reply.clone().into(), Reply::Array(vec![reply]).into()))
}

pub fn strlen(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    STRINGS.run(optional_path(arguments), entry, |value| {
        if let Value::String(text) = value { Some(Reply::count(text.len())) } else { None }
    })
}

pub fn arrlen(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    ARRAYS.run(optional_path(arguments), entry, |value| {
        if let Value::Array(elements) = value { Some(Reply::count(elements.len())) } else { None }
    })
}

pub fn objlen(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    OBJECTS.run(optional_path(arguments), entry, |value| {
        if let Value::Object(members) = value { Some(Reply::count(members.len())) } else { None }
    })
}

pub fn objkeys(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    OBJECTS.run(optional_path(arguments), entry, |value| {
        let Value::Object(members) = value else { return None };
        Some(Reply::Array(members.keys().map(|name| Reply::text(&**name)).collect()))
    })
}

/// The range excludes its end, and an end of 0 means the end of the array.
pub fn arrindex(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.collection(Kind::Json)?.ok_or_else(no_key)?;
    let path = arguments.bytes()?;
    let wanted = super::parse_argument(arguments.bytes()?, entry)?;
    let start = arguments.optional().map_or(Ok(0), |index| parse_integer(index))?;
    let end = arguments.optional().map_or(Ok(0), |index| parse_integer(index))?;
    check_end(arguments)?;
    ARRAYS.run(path, entry, |value| {
        let Value::Array(elements) = value else { return None };
        let len = elements.len() as i64;
        let start = if start < 0 { start + len } else { start.min(len - 1) }.max(0);
        let end = if end <= 0 { end + len } else { end.min(len) };
        Some(Reply::Integer((start..end).find(|index| elements[*index as usize] == wanted).unwrap_or(-1)))
    })
}

pub fn resp(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    VALUES.run(optional_path(arguments), entry, |value| Some(to_resp(value)))
}

fn to_resp(value: &Value) -> Reply {
    match value {
        Value::Null => Reply::Null,
        Value::Boolean(flag) => Reply::status(if *flag { "true" } else { "false" }),
        Value::Number(number) => number_reply(*number),
        Value::String(text) => Reply::text(&**text),
        Value::Array(elements) => {
            Reply::Array([Reply::status("[")].into_iter().chain(elements.iter().map(to_resp)).collect())
        }
        Value::Object(members) => {
            let pairs = members.iter().flat_map(|(name, value)| [Reply::text(&**name), to_resp(value)]);
            Reply::Array([Reply::status("{")].into_iter().chain(pairs).collect())
        }
    }
}

pub fn memory(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let path = optional_path(arguments);
    match VALUES.run(path, entry, |value| value.to_text(usize::MAX).ok().map(|text| Reply::count(text.len())))? {
        Reply::Null if is_legacy(path) => Ok(Reply::Integer(0)),
        Reply::Null => Ok(Reply::Array(vec![])),
        reply => Ok(reply),
    }
}
