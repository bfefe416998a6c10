//! The arguments and replies of the `JSON.*` commands. `kv_json` has their semantics.
//!
//! A `$` path gets an array with a result for each match, which is null if the match has another type. A legacy path
//! gets one result or an error.

pub mod reads;
pub mod updates;

use kv_core::collection::Kind;
use kv_json::{Number, Path, Value};
use kv_resp::Reply;

use super::{Entry, scores};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};

/// Parsing a byte, or one step of a search, costs about as much as copying this many bytes.
const STEP_WORK_BYTES: usize = 8;

/// Commands call this before they parse anything, because only work on a loaded entry is metered.
fn load(entry: &mut Entry) -> CommandResult<Option<Vec<u8>>> {
    let text = entry.collection(Kind::Json)?.map(|blob| blob.whole_blob()).transpose()?;
    entry.charge(text.as_ref().map_or(0, Vec::len));
    Ok(text)
}

fn check_size(bytes: usize, entry: &Entry) -> CommandResult<()> {
    let bytes_max = entry.blob_bytes_max(Kind::Json);
    if bytes > bytes_max { Err(kv_json::Error::TooLarge(bytes_max).into()) } else { Ok(()) }
}

fn parse_argument<'a>(text: &'a [u8], entry: &mut Entry) -> CommandResult<Value<'a>> {
    check_size(text.len(), entry)?;
    entry.charge(STEP_WORK_BYTES * text.len());
    Ok(Value::parse(text)?)
}

fn optional_path<'a>(arguments: &mut Arguments<'a>) -> &'a [u8] {
    arguments.optional().map_or(b".", |path| path)
}

fn check_end(arguments: &Arguments) -> CommandResult<()> {
    arguments.end().map_err(|_| CommandError::Arity(arguments.command()))
}

fn no_key() -> CommandError {
    CommandError::other("could not perform this operation on a key that doesn't exist")
}

fn no_match(path: &Path, alternative: &str) -> CommandError {
    let path = path.absolute();
    let path = quote(path.as_bytes(), QUOTE_BYTES_MAX);
    CommandError::other(format!("Path '{path}' does not exist{alternative}"))
}

fn wrong_type(expected: &str, found: &str) -> CommandError {
    CommandError::Coded(format!("WRONGTYPE wrong type of path value - expected {expected} but found {found}").into())
}

fn number_reply(number: Number) -> Reply {
    match number {
        Number::Integer(number) => Reply::Integer(number),
        Number::Unsigned(number) => scores::reply(number as f64),
        Number::Float(number) => scores::reply(number),
    }
}
