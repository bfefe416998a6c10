//! The `JSON.*` commands that write.

use bytes::Bytes;
use kv_core::collection::Kind;
use kv_json::{Arithmetic, Editor, Path, Value, is_legacy};
use kv_resp::Reply;

use super::{
    STEP_WORK_BYTES, check_end, load, no_key, no_match, number_reply, optional_path, parse_argument, wrong_type,
};
use crate::arguments::{Arguments, parse_integer};
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;

const NOT_AN_ARRAY: &str = " or not an array";

fn is_root(path: &[u8]) -> bool {
    matches!(path, b"$" | b".")
}

fn not_at_root() -> CommandError {
    CommandError::other("new objects must be created at the root")
}

fn store(entry: &mut Entry, text: &[u8]) -> CommandResult {
    entry.update(Kind::Json, |blob| Ok(blob.replace_blob(text).map(|()| Reply::OK)?))
}

/// Returns the result of `command`, and the new text if it has changed the document.
fn preview<'a, T>(
    text: &'a [u8],
    entry: &mut Entry,
    command: impl FnOnce(&mut Editor<'a>) -> CommandResult<T>,
) -> CommandResult<(T, Option<Vec<u8>>)> {
    // A document that exceeds a lowered limit can still shrink.
    let bytes_max = entry.blob_bytes_max(Kind::Json).max(text.len());
    let mut editor = Editor::new(Value::parse(text)?, bytes_max);
    let result = command(&mut editor);
    entry.charge(STEP_WORK_BYTES * (text.len() + editor.budget.steps));
    Ok((result?, editor.is_changed.then(|| editor.root.to_text(bytes_max)).transpose()?))
}

/// Stores the document if `command` succeeds. That gets the parsed `values`.
fn edit(
    entry: &mut Entry,
    path: &[u8],
    values: &[Bytes],
    command: impl for<'a> FnOnce(&mut Editor<'a>, &Path, &[Value<'a>]) -> CommandResult,
) -> CommandResult {
    let text = load(entry)?.ok_or_else(no_key)?;
    super::check_size(values.iter().map(Bytes::len).sum(), entry)?;
    let values = values.iter().map(|value| parse_argument(value, entry)).collect::<CommandResult<Vec<_>>>()?;
    let (reply, changed) = preview(&text, entry, |editor| {
        let path = Path::parse(path, &mut editor.budget)?;
        command(editor, &path, &values)
    })?;
    if let Some(text) = changed {
        store(entry, &text)?;
    }
    Ok(reply)
}

/// A legacy path gets the result of its last match of the right type.
fn reply_with<T>(path: &Path, results: Vec<Option<T>>, problem: &str, reply: impl Fn(T) -> Reply) -> CommandResult {
    match path.is_legacy() {
        true => results.into_iter().flatten().next_back().map(reply).ok_or_else(|| no_match(path, problem)),
        false => Ok(Reply::Array(results.into_iter().map(|result| result.map_or(Reply::Null, &reply)).collect())),
    }
}

fn ok_or_null(is_done: bool) -> Reply {
    if is_done { Reply::OK } else { Reply::Null }
}

fn replace(entry: &mut Entry, path: &[u8], document: &[u8]) -> CommandResult {
    let text = parse_argument(document, entry)?.to_text(entry.blob_bytes_max(Kind::Json))?;
    if is_root(path) { store(entry, &text) } else { Err(not_at_root()) }
}

pub fn set(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let path = arguments.bytes()?;
    let value = arguments.take(1)?;
    let mut must_exist = None;
    while let Some(option) = arguments.keyword() {
        match &*option {
            "NX" | "XX" if must_exist.is_none() => must_exist = Some(&*option == "XX"),
            "FPHA" if matches!(arguments.keyword().as_deref(), Some("BF16" | "FP16" | "FP32" | "FP64")) => {}
            _ => return Err(CommandError::Syntax),
        }
    }
    let exists = entry.collection(Kind::Json)?.is_some();
    if exists && !is_root(path) {
        edit(entry, path, value, |editor, path, value| Ok(ok_or_null(editor.set(path, &value[0], must_exist)?)))
    } else if must_exist == Some(!exists) {
        parse_argument(&value[0], entry).map(|_| Reply::Null)
    } else {
        replace(entry, path, &value[0])
    }
}

/// The text after one key's part of `JSON.MSET`.
fn preview_each(arguments: &Arguments, entry: &mut Entry) -> CommandResult<Option<Vec<u8>>> {
    let (pairs @ [[first_path, _], ..], []) = arguments.rest().as_chunks() else { return Err(CommandError::Syntax) };
    let text = load(entry)?;
    let text = if is_root(first_path) { b"null".into() } else { text.ok_or_else(not_at_root)? };
    super::check_size(pairs.iter().map(|[_, value]| value.len()).sum(), entry)?;
    let values = pairs.iter().map(|[_, value]| parse_argument(value, entry)).collect::<CommandResult<Vec<_>>>()?;
    let previewed = preview(&text, entry, |editor| {
        for ([path, _], value) in pairs.iter().zip(&values) {
            let path = Path::parse(path, &mut editor.budget)?;
            editor.set(&path, value, None)?.then_some(()).ok_or_else(|| no_match(&path, ""))?;
        }
        Ok(())
    });
    Ok(previewed?.1)
}

/// `kv.jsoncheck` fails where [`set_each`] would.
pub fn check_each(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    preview_each(arguments, entry).map(|_| Reply::OK)
}

/// `kv.jsonset path value [path value ...]`.
pub fn set_each(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    preview_each(arguments, entry)?.map_or(Ok(Reply::OK), |text| store(entry, &text))
}

pub fn merge(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let path = arguments.bytes()?;
    let patch = arguments.take(1)?;
    if !entry.exists()? {
        return replace(entry, path, &patch[0]);
    }
    edit(entry, path, patch, |editor, path, patch| Ok(ok_or_null(editor.merge(path, &patch[0])?)))
}

pub fn delete(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let path = optional_path(arguments);
    check_end(arguments)?;
    if entry.collection(Kind::Json)?.is_none() || is_root(path) {
        return Ok(Reply::Integer(entry.remove()?.into()));
    }
    edit(entry, path, &[], |editor, path, _| Ok(Reply::count(editor.delete(path)?)))
}

pub fn clear(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let path = optional_path(arguments);
    check_end(arguments)?;
    edit(entry, path, &[], |editor, path, _| Ok(Reply::count(editor.clear(path)?)))
}

/// RESP2 gets JSON text, and RESP3 an array of numbers.
pub fn calculate(arguments: &mut Arguments, entry: &mut Entry, arithmetic: Arithmetic) -> CommandResult {
    edit(entry, arguments.bytes()?, arguments.take(1)?, |editor, path, operand| {
        let [Value::Number(operand)] = operand else { return Err(CommandError::other("bad input number")) };
        let results = editor.calculate(path, arithmetic, *operand)?;
        let resp3 = Reply::Array(results.iter().map(|number| number.map_or(Reply::Null, number_reply)).collect());
        let resp2 = if path.is_legacy() {
            reply_with(path, results, " or does not contains a number", |number| Reply::text(number.to_string()))?
        } else {
            let values = results.into_iter().map(|number| number.map_or(Value::Null, Value::Number));
            Reply::Bulk(Value::Array(values.collect()).to_text(usize::MAX)?.into())
        };
        Ok(Reply::ByProtocol(resp2.into(), resp3.into()))
    })
}

pub fn toggle(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let path = optional_path(arguments);
    check_end(arguments)?;
    let reply = |flag: bool| if is_legacy(path) { Reply::text(flag.to_string()) } else { Reply::Integer(flag.into()) };
    edit(entry, path, &[], |editor, path, _| reply_with(path, editor.toggle(path)?, " or not a bool", reply))
}

pub fn strappend(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let path = if arguments.rest().len() > 1 { optional_path(arguments) } else { b"." };
    let suffix = arguments.take(1)?;
    check_end(arguments)?;
    edit(entry, path, suffix, |editor, path, suffix| {
        let [Value::String(suffix)] = suffix else { return Err(wrong_type("string", suffix[0].type_name())) };
        reply_with(path, editor.append_text(path, suffix)?, " or not a string", Reply::count)
    })
}

/// `JSON.ARRINSERT`, or `JSON.ARRAPPEND` without an index.
pub fn insert(arguments: &mut Arguments, entry: &mut Entry, has_index: bool) -> CommandResult {
    let path = arguments.bytes()?;
    let index = has_index.then(|| arguments.integer()).transpose()?;
    edit(entry, path, arguments.rest(), |editor, path, values| {
        reply_with(path, editor.insert(path, index, values)?, NOT_AN_ARRAY, Reply::count)
    })
}

pub fn arrpop(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let path = optional_path(arguments);
    let index = arguments.optional().map_or(Ok(-1), |index| parse_integer(index))?;
    check_end(arguments)?;
    edit(entry, path, &[], |editor, path, _| {
        let to_text =
            |popped: Option<Value>| popped.map(|value| value.to_text(usize::MAX).map(Bytes::from)).transpose();
        let texts = editor.pop(path, index)?.into_iter().map(|result| result.map(to_text).transpose());
        reply_with(path, texts.collect::<Result<_, _>>()?, NOT_AN_ARRAY, Reply::maybe)
    })
}

pub fn arrtrim(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let path = arguments.bytes()?;
    let first = arguments.integer()?;
    let last = arguments.integer()?;
    edit(entry, path, &[], |editor, path, _| {
        reply_with(path, editor.trim(path, first, last)?, NOT_AN_ARRAY, Reply::count)
    })
}
