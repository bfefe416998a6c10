//! Escaping for terminals and shells, plurals, and notes on standard error.
//!
//! Names, zones, addresses, error reasons and values are untrusted. All human-readable output passes through this
//! module, which prints control characters as `\n` or `\u{1b}` so that they cannot manipulate the terminal.

use std::borrow::Cow;
use std::fmt::{self, Write};
use std::io::{self, Write as _};

use bytesize::ByteSize;
pub use kv_diagnostics::advice::format::{count, is_control, quoted};

/// Escapes all control characters, including line breaks.
pub fn line(text: &str) -> Cow<'_, str> {
    escaped(text, is_control, |character, text| text.extend(character.escape_default()))
}

/// Escapes control characters other than newlines and tabs.
pub fn lines(text: &str) -> Cow<'_, str> {
    escaped(text, is_control_except_whitespace, |character, text| text.extend(character.escape_default()))
}

/// Escapes control characters in a JSON document without changing its meaning.
pub fn json(document: &str) -> Cow<'_, str> {
    // Outside strings the only control characters are newlines; inside strings those are already escaped.
    escaped(document, is_control_except_whitespace, |character, text| {
        // All escaped characters are in the Basic Multilingual Plane. Writing to a `String` cannot fail.
        let _ = write!(text, "\\u{:04x}", u32::from(character));
    })
}

/// Like [`lines`], but also escapes non-UTF-8 bytes as `\xff`.
pub fn data(data: &[u8]) -> String {
    let mut text = String::with_capacity(data.len());
    for chunk in data.utf8_chunks() {
        text.push_str(&lines(chunk.valid()));
        chunk.invalid().iter().for_each(|byte| text.extend(byte.escape_ascii().map(char::from)));
    }
    text
}

fn is_control_except_whitespace(character: char) -> bool {
    is_control(character) && !matches!(character, '\n' | '\t')
}

fn escaped(text: &str, is_escaped: fn(char) -> bool, escape: impl Fn(char, &mut String)) -> Cow<'_, str> {
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        match is_escaped(character) {
            true => escape(character, &mut shown),
            false => shown.push(character),
        }
    }
    Cow::Owned(shown)
}

/// Prints to standard error, ignoring write errors.
pub fn note(line: impl fmt::Display) {
    let _ = writeln!(io::stderr(), "{}", lines(&line.to_string()));
}

pub fn bytes(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NASTY: &str = "grün\n\t\u{1b}[2J\r\u{9b}\u{202e}";

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(line(NASTY), r"grün\n\t\u{1b}[2J\r\u{9b}\u{202e}");
        assert_eq!(lines(NASTY), "grün\n\t\\u{1b}[2J\\r\\u{9b}\\u{202e}");
        assert_eq!(data(b"gr\xc3\xbcn\n\t\x1b[2J\xff\x00"), "grün\n\t\\u{1b}[2J\\xff\\u{0}");
        assert!(matches!(line("grün 👨‍👩‍👧 שלום"), Cow::Borrowed(_)), "text stays as it is");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let document = serde_json::to_string_pretty(&[NASTY]).unwrap();
        let shown = json(&document);
        assert!(!shown.contains(|c| is_control(c) && c != '\n'), "{shown}");
        assert_eq!(serde_json::from_str::<[String; 1]>(&shown).unwrap(), [NASTY]);
    }

    #[test]
    fn arguments_are_quoted_for_a_shell() {
        assert_eq!(quoted("localhost:8000"), "localhost:8000");
        assert_eq!(quoted("1|a:1"), "'1|a:1'");
        assert_eq!(quoted("it's"), r"'it'\''s'");
        assert_eq!(quoted(""), "''");
        assert_eq!(quoted("grün !$HOME `ls`"), "'grün !$HOME `ls`'");
        assert_eq!(quoted(b"it's\n\xff\\"), r"$'it\'s\n\xff\\'");
    }
}
