//! The optional first line of a script: `#!lua flags=no-writes,allow-oom`. A library's is `#!lua name=NAME`.

use kv_resp::Reply;

/// A larger source would spend most of its time budget in the compiler.
const SOURCE_BYTES_MAX: usize = 4 << 20;
/// The longest part of a shebang that an error message repeats.
const QUOTE_BYTES_MAX: usize = 256;

const INVALID_NAME: &str =
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// What a script declares in its shebang.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Flags {
    pub has_shebang: bool,
    pub no_writes: bool,
    pub allow_oom: bool,
}

pub(super) struct Script<'a> {
    pub flags: Flags,
    /// If set, `body` is a library, and the script calls this function of it.
    pub function: Option<String>,
    /// It includes the shebang's newline, so line numbers do not shift.
    pub body: &'a [u8],
}

pub(super) fn split(source: &[u8]) -> Result<Script<'_>, Reply> {
    if source.len() > SOURCE_BYTES_MAX {
        let limit = SOURCE_BYTES_MAX >> 20;
        return Err(error(&format!("the script is larger than {limit} MiB; pass data as arguments"), b""));
    }
    if !source.starts_with(b"#!") {
        return Ok(Script { flags: Flags::default(), function: None, body: source });
    }
    let end = source.iter().position(|byte| *byte == b'\n').ok_or_else(|| error("Invalid script shebang", b""))?;
    let (line, body) = source.split_at(end);
    if line.iter().filter(|byte| is_quote(byte)).count() % 2 == 1 {
        return Err(error("Invalid engine in script shebang", b""));
    }
    let line: Vec<u8> = line.iter().copied().filter(|byte| !is_quote(byte)).collect();
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    if let Some(engine) = words.next().filter(|engine| *engine != b"#!lua") {
        return Err(error("Unexpected engine in script shebang: ", engine));
    }
    let (mut flags, mut function) = (Flags { has_shebang: true, ..Flags::default() }, None);
    // Redis refuses `name`, but earlier releases of KV accepted it.
    for option in words.filter(|option| !option.starts_with(b"name=") && *option != b"flags=") {
        if let Some(name) = option.strip_prefix(b"function=") {
            function = Some(String::from_utf8_lossy(name).into());
            continue;
        }
        let list = option.strip_prefix(b"flags=").ok_or_else(|| error("Unknown lua shebang option: ", option))?;
        for flag in list.split(|byte| *byte == b',') {
            match flag {
                b"no-writes" => flags.no_writes = true,
                b"allow-oom" => flags.allow_oom = true,
                b"allow-stale" | b"no-cluster" | b"allow-cross-slot-keys" => {}
                _ => return Err(error("Unexpected flag in script shebang: ", flag)),
            }
        }
    }
    Ok(Script { flags, function, body })
}

/// Returns a library's name and its Lua text.
pub(super) fn split_library(source: &[u8]) -> Result<(String, &[u8]), Reply> {
    let source = source.strip_prefix(b"#!").ok_or_else(|| error("Missing library metadata", b""))?;
    let end = source.iter().position(|byte| *byte == b'\n').ok_or_else(|| error("Invalid library metadata", b""))?;
    let line = String::from_utf8_lossy(&source[..end]).replace(['"', '\''], "");
    let (mut words, mut name) = (line.split_ascii_whitespace(), None);
    // The engine follows `#!` without a space.
    let engine = if line.starts_with([' ', '\t']) { "" } else { words.next().unwrap_or_default() };
    for word in words {
        let Some((_, value)) = word.split_once('=').filter(|(option, _)| option.eq_ignore_ascii_case("name")) else {
            return Err(error("Invalid metadata value given: ", word.as_bytes()));
        };
        if name.replace(value).is_some() {
            return Err(error("Invalid metadata value, name argument was given multiple times", b""));
        }
    }
    let name = name.ok_or_else(|| error("Library name was not given", b""))?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err(error(INVALID_NAME, b""));
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(error(&format!("Engine '{engine:.QUOTE_BYTES_MAX$}' not found"), b""));
    }
    Ok((name.into(), &source[end..]))
}

fn is_quote(byte: &u8) -> bool {
    matches!(byte, b'"' | b'\'')
}

fn error(message: &str, quoted: &[u8]) -> Reply {
    let quoted = String::from_utf8_lossy(&quoted[..quoted.len().min(QUOTE_BYTES_MAX)]);
    Reply::Error(format!("ERR {message}{quoted}").into())
}
