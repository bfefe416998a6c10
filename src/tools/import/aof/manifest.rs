//! The manifest that Redis 7 and later keep beside the parts of an AOF.

/// The names of the base file and of the incremental files, in the order in which they are loaded.
pub fn parse(text: &[u8]) -> Result<Vec<String>, String> {
    let mut base = None;
    let mut increments = vec![];
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        if line.trim_ascii().is_empty() || line.starts_with(b"#") {
            continue;
        }
        let invalid = || format!("line {number} is invalid");
        let words = kv_resp::split_words(line).ok_or_else(invalid)?;
        let value = |name: &str| {
            let [_, value] = words.as_chunks().0.iter().find(|[key, _]| key.eq_ignore_ascii_case(name.as_bytes()))?;
            str::from_utf8(value).ok()
        };
        let name = value("file").filter(|name| !name.contains('/')).ok_or_else(invalid)?.to_owned();
        match value("type") {
            Some("b") if base.is_none() => base = Some(name),
            Some("i") => increments.push(name),
            // A rewrite has replaced it.
            Some("h") => {}
            _ => return Err(invalid()),
        }
    }
    let names = Vec::from_iter(base.into_iter().chain(increments));
    if names.is_empty() { Err("it names no file".into()) } else { Ok(names) }
}
