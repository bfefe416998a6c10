//! Inline commands, as typed into telnet or netcat: words separated by spaces, with optional quotes.

use bytes::Bytes;

/// The words of a line. `None` if a quote is not closed, or closed in the middle of a word.
pub fn split(line: &[u8]) -> Option<Vec<Bytes>> {
    let (mut words, mut rest) = (vec![], line.trim_ascii_start());
    while !rest.is_empty() {
        let (word, after) = word(rest)?;
        words.push(Bytes::from(word));
        rest = after.trim_ascii_start();
    }
    Some(words)
}

fn word(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut word = vec![];
    while let Some((&byte, after)) = rest.split_first() {
        match byte {
            b'"' | b'\'' => {
                let after = quoted(byte, after, &mut word)?;
                let ends = after.first().is_none_or(u8::is_ascii_whitespace);
                return ends.then_some((word, after));
            }
            space if space.is_ascii_whitespace() => break,
            byte => word.push(byte),
        }
        rest = after;
    }
    Some((word, rest))
}

/// Reads up to the closing quote; what follows it. Between double quotes `\n`, `\x0a` and the like stand for bytes.
fn quoted<'a>(quote: u8, mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
    loop {
        let (&byte, after) = rest.split_first()?;
        rest = after;
        match (byte, after) {
            (b'\\', [b'x', high, low, after @ ..])
                if quote == b'"' && digit(*high).is_some() && digit(*low).is_some() =>
            {
                word.push(digit(*high)? << 4 | digit(*low)?);
                rest = after;
            }
            (b'\\', [escaped, after @ ..]) if quote == b'"' || *escaped == b'\'' => {
                word.push(match escaped {
                    b'n' if quote == b'"' => b'\n',
                    b'r' if quote == b'"' => b'\r',
                    b't' if quote == b'"' => b'\t',
                    b'b' if quote == b'"' => 8,
                    b'a' if quote == b'"' => 7,
                    other => *other,
                });
                rest = after;
            }
            _ if byte == quote => return Some(after),
            _ => word.push(byte),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn words(line: &str) -> Option<Vec<String>> {
        split(line.as_bytes()).map(|words| words.iter().map(|word| word.escape_ascii().to_string()).collect())
    }

    #[test]
    fn words_are_split_as_a_shell_does() {
        let cases: [(&str, Option<&[&str]>); 9] = [
            ("  set  foo bar ", Some(&["set", "foo", "bar"])),
            ("", Some(&[])),
            (r#"set foo "two words""#, Some(&["set", "foo", "two words"])),
            (r#"set foo "" x"#, Some(&["set", "foo", "", "x"])),
            (r#""\x41\n\q\"" 'it\'s \n'"#, Some(&["A\\nq\\\"", "it\\'s \\\\n"])),
            (r#"set foo "open"#, None),
            (r#"set foo 'open\'"#, None),
            (r#"set "foo"bar"#, None),
            ("a\"b c\"", Some(&["ab c"])),
        ];
        for (line, expected) in cases {
            assert_eq!(
                words(line),
                expected.map(|words| words.iter().map(|word| word.to_string()).collect()),
                "{line}"
            );
        }
    }

    proptest! {
        #[test]
        fn garbage_never_panics(line in proptest::collection::vec(any::<u8>(), 0..50)) {
            let _ = split(&line);
        }
    }
}
