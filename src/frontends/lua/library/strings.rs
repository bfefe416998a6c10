//! Metered replacements for functions of `string`.

use std::ops::Range;

use super::pattern::{Capture, Matcher};
use crate::vm::{Error, Lua, Result, Value, upvalue};

pub(super) fn install(lua: &Lua) {
    lua.define("find", find);
    lua.define("match", first_match);
    lua.define("gmatch", all_matches);
    lua.define("gfind", all_matches);
    lua.define("gsub", substitute);
    lua.define("rep", repeat);
}

fn repeat(lua: &Lua) -> Result<i32> {
    let text = lua.bytes_argument(1)?;
    let count = (lua.integer_argument(2)? as i32).max(0) as usize;
    lua.meter().check_size(text.len().saturating_mul(count))?;
    lua.push_bytes(&text.repeat(count)).map(|()| 1)
}

/// The subject, the pattern and the offset at which the search starts.
fn search_arguments<'a>(lua: &'a Lua) -> Result<(&'a [u8], &'a [u8], usize)> {
    let (subject, pattern) = (lua.bytes_argument(1)?, lua.bytes_argument(2)?);
    let from = match lua.optional_integer(3, 1)? {
        position @ ..0 => subject.len().saturating_sub(position.unsigned_abs()),
        position => (position as usize).saturating_sub(1).min(subject.len()),
    };
    Ok((subject, pattern, from))
}

fn strip_anchor(pattern: &[u8]) -> (&[u8], bool) {
    pattern.strip_prefix(b"^").map_or((pattern, false), |rest| (rest, true))
}

fn no_match(lua: &Lua) -> Result<i32> {
    lua.push_nil();
    Ok(1)
}

fn find(lua: &Lua) -> Result<i32> {
    let (subject, text, from) = search_arguments(lua)?;
    let is_special = |byte: &u8| matches!(byte, b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-');
    let is_plain = lua.is_true(4) || !text.iter().take_while(|byte| **byte != 0).any(is_special);
    let (pattern, is_anchored) = strip_anchor(text);
    let mut matcher = Matcher::new(subject, pattern, lua.meter());
    let found = if is_plain { find_plain(lua, subject, text, from)? } else { matcher.find(from, is_anchored)? };
    let Some(found) = found else { return no_match(lua) };
    lua.push_number((found.start + 1) as f64);
    lua.push_number(found.end as f64);
    Ok(2 + if matcher.capture_count() > 0 { push_captures(lua, &matcher, &found)? } else { 0 })
}

fn find_plain(lua: &Lua, subject: &[u8], needle: &[u8], from: usize) -> Result<Option<Range<usize>>> {
    const BLOCK_BYTES: usize = 256;
    let Some(first) = needle.first() else { return Ok(Some(from..from)) };
    for (offset, block) in (from..).step_by(BLOCK_BYTES).zip(subject[from..].chunks(BLOCK_BYTES)) {
        // `contains` is much faster than the loop.
        if !block.contains(first) {
            continue;
        }
        lua.charge(16)?;
        for (start, _) in (offset..).zip(block).filter(|(_, byte)| *byte == first) {
            if subject[start..].starts_with(needle) {
                return Ok(Some(start..start + needle.len()));
            }
            if needle.len() > BLOCK_BYTES {
                lua.charge(1)?;
            }
        }
    }
    Ok(None)
}

fn first_match(lua: &Lua) -> Result<i32> {
    let (subject, pattern, from) = search_arguments(lua)?;
    let (pattern, is_anchored) = strip_anchor(pattern);
    let mut matcher = Matcher::new(subject, pattern, lua.meter());
    match matcher.find(from, is_anchored)? {
        Some(found) => push_captures(lua, &matcher, &found),
        None => no_match(lua),
    }
}

fn all_matches(lua: &Lua) -> Result<i32> {
    lua.bytes_argument(1)?;
    lua.bytes_argument(2)?;
    lua.set_top(2);
    lua.push_number(0.0);
    lua.push_function(next_match, 3);
    Ok(1)
}

/// The iterator of `gmatch`. Its upvalues are the subject, the pattern and the next offset.
fn next_match(lua: &Lua) -> Result<i32> {
    let mut matcher = Matcher::new(lua.bytes_argument(upvalue(1))?, lua.bytes_argument(upvalue(2))?, lua.meter());
    let Some(found) = matcher.find(lua.number_argument(upvalue(3))? as usize, false)? else { return Ok(0) };
    lua.push_number(next_offset(&found) as f64);
    lua.replace(upvalue(3));
    push_captures(lua, &matcher, &found)
}

fn next_offset(found: &Range<usize>) -> usize {
    found.end + usize::from(found.is_empty())
}

fn push_captures(lua: &Lua, matcher: &Matcher, found: &Range<usize>) -> Result<i32> {
    let count = matcher.capture_count().max(1);
    lua.reserve(count as i32)?;
    (0..count).try_for_each(|index| push_capture(lua, matcher, index, found))?;
    Ok(count as i32)
}

fn push_capture(lua: &Lua, matcher: &Matcher, index: usize, found: &Range<usize>) -> Result {
    match matcher.capture(index, found)? {
        Capture::Text(start, end) => lua.push_bytes(&matcher.subject[start..end])?,
        Capture::Position(offset) => lua.push_number((offset + 1) as f64),
    }
    Ok(())
}

fn substitute(lua: &Lua) -> Result<i32> {
    let (subject, (pattern, is_anchored)) = (lua.bytes_argument(1)?, strip_anchor(lua.bytes_argument(2)?));
    let limit = lua.optional_integer(4, i32::MAX as isize)? as i32;
    let limit = if is_anchored { limit.min(1) } else { limit };
    let template = lua.to_bytes(3);
    let is_valid = template.is_some() || matches!(lua.get(3), Value::Function | Value::Table);
    lua.require(is_valid, 3, "string/function/table expected")?;
    let mut matcher = Matcher::new(subject, pattern, lua.meter());
    let (mut output, mut copied, mut from, mut count) = (vec![], 0, 0, 0);
    while count < limit
        && let Some(found) = matcher.find(from, is_anchored)?
    {
        lua.append(&mut output, &subject[copied..found.start])?;
        match template {
            Some(template) => expand_template(lua, &mut matcher, &found, template, &mut output)?,
            None => compute_replacement(lua, &matcher, &found, &mut output)?,
        }
        (copied, from, count) = (found.end, next_offset(&found), count + 1);
    }
    lua.append(&mut output, &subject[copied..])?;
    lua.push_bytes(&output)?;
    lua.push_number(count.into());
    Ok(2)
}

fn expand_template(
    lua: &Lua,
    matcher: &mut Matcher,
    found: &Range<usize>,
    mut template: &[u8],
    output: &mut Vec<u8>,
) -> Result {
    while let Some(escape) = template.iter().position(|byte| *byte == b'%') {
        matcher.charge(2)?;
        lua.append(output, &template[..escape])?;
        // After a final `%`, Lua 5.1 reads the terminating NUL.
        match template.get(escape + 1).copied().unwrap_or(0) {
            b'0' => lua.append(output, &matcher.subject[found.clone()])?,
            digit @ b'1'..=b'9' => match matcher.capture((digit - b'1').into(), found)? {
                Capture::Text(start, end) => lua.append(output, &matcher.subject[start..end])?,
                Capture::Position(offset) => lua.append(output, (offset + 1).to_string().as_bytes())?,
            },
            literal => lua.append(output, &[literal])?,
        }
        template = template.get(escape + 2..).unwrap_or_default();
    }
    lua.append(output, template)
}

/// Appends the replacement that the table or function in the third argument gives.
fn compute_replacement(lua: &Lua, matcher: &Matcher, found: &Range<usize>, output: &mut Vec<u8>) -> Result {
    lua.holding(output.len() + matcher.heap_bytes(), || {
        if lua.is_table(3) {
            push_capture(lua, matcher, 0, found)?;
            return lua.index(3);
        }
        lua.push_copy(3);
        lua.call(push_captures(lua, matcher, found)?, Some(1))
    })?;
    match lua.to_bytes(-1) {
        Some(replacement) => lua.append(output, replacement)?,
        None if !lua.is_true(-1) => lua.append(output, &matcher.subject[found.clone()])?,
        None => return Err(Error::Message(format!("invalid replacement value (a {})", lua.type_name(-1)))),
    }
    lua.pop(1);
    Ok(())
}
