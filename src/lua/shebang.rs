//! The optional first line of a script: `#!lua flags=no-writes,allow-oom`.

use kv_resp::Reply;

/// A larger source would spend most of its time budget in the compiler.
const SOURCE_BYTES_MAX: usize = 4 << 20;
/// The longest part of a shebang that an error message repeats.
const QUOTE_BYTES_MAX: usize = 256;

/// What a script declares in its shebang.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Flags {
    pub has_shebang: bool,
    pub no_writes: bool,
    pub allow_oom: bool,
}

/// Returns the flags and the Lua text. The text includes the shebang's newline, so line numbers do not shift.
pub(super) fn split(source: &[u8]) -> Result<(Flags, &[u8]), Reply> {
    if source.len() > SOURCE_BYTES_MAX {
        let limit = SOURCE_BYTES_MAX >> 20;
        return Err(error(&format!("the script is larger than {limit} MiB; pass data as arguments"), b""));
    }
    if !source.starts_with(b"#!") {
        return Ok((Flags::default(), source));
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
    let mut flags = Flags { has_shebang: true, ..Flags::default() };
    // Redis refuses `name`, but earlier releases of KV accepted it.
    for option in words.filter(|option| !option.starts_with(b"name=") && *option != b"flags=") {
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
    Ok((flags, body))
}

fn is_quote(byte: &u8) -> bool {
    matches!(byte, b'"' | b'\'')
}

fn error(message: &str, quoted: &[u8]) -> Reply {
    let quoted = String::from_utf8_lossy(&quoted[..quoted.len().min(QUOTE_BYTES_MAX)]);
    Reply::Error(format!("ERR {message}{quoted}").into())
}
