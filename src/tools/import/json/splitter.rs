//! Splits a stream of text into JSON objects.
//!
//! Objects can be one per line, span several lines or form an array, so whitespace, commas and balanced brackets
//! between them are skipped. Only brackets and strings are tracked; [`super::parser`] does the parsing. A
//! truncated object or other invalid text loses only its own line.

/// Fits the largest object that a cluster accepts, even if every byte is escaped. Longer objects are cut off.
pub const OBJECT_BYTES_MAX: usize = 128 << 20;

/// The text of one candidate object, which may be invalid.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Object {
    /// The 1-based line on which it starts.
    pub line: u64,
    /// The 0-based byte offset in that line.
    pub column: usize,
    pub text: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum State {
    #[default]
    Between,
    Object,
    /// Inside a string. `escaped` is set directly after a backslash.
    InString {
        escaped: bool,
    },
    /// Inside text that is not an object, until the end of the line.
    Other,
}

/// Accepts input in pieces of any size.
#[derive(Default)]
pub struct Splitter {
    state: State,
    line: u64,
    column: usize,
    /// The object being read.
    object: Object,
    /// The stack of open braces and brackets.
    open: Vec<u8>,
    /// The number of arrays that are open around the objects.
    arrays: u64,
    /// The last byte that was not whitespace.
    last: u8,
    found: Vec<Object>,
}

impl Splitter {
    pub fn new() -> Splitter {
        Splitter { line: 1, ..Splitter::default() }
    }

    pub fn line(&self) -> u64 {
        self.line
    }

    /// Whether an array of objects has begun and not ended.
    pub fn is_in_array(&self) -> bool {
        self.arrays > 0
    }

    /// Consumes more input and returns the objects that it completes.
    pub fn split(&mut self, text: &[u8]) -> Vec<Object> {
        for &byte in text {
            self.take(byte);
            self.column += 1;
            if byte == b'\n' {
                self.line += 1;
                self.column = 0;
            }
        }
        std::mem::take(&mut self.found)
    }

    /// Returns any unfinished object at the end of the input.
    pub fn end(mut self) -> Option<Object> {
        (self.state != State::Between).then(|| {
            self.end_object();
            self.found.remove(0)
        })
    }

    fn take(&mut self, byte: u8) {
        match (self.state, byte) {
            // Byte-order marks can appear anywhere in concatenated files.
            (State::Between, b' ' | b'\t' | b'\r' | b'\n' | b',' | 0xef | 0xbb | 0xbf) => return,
            (State::Between, b'[') => return self.arrays += 1,
            (State::Between, b']') if self.arrays > 0 => return self.arrays -= 1,
            (State::Between, _) => self.begin(byte),
            (State::Other, b'\n') => return self.end_object(),
            (State::Other, _) => {}
            (State::InString { escaped: true }, _) => self.state = State::InString { escaped: false },
            (State::InString { .. }, b'\\') => self.state = State::InString { escaped: true },
            (State::InString { .. }, b'"') => self.state = State::Object,
            // A JSON string cannot span lines.
            (State::InString { .. }, b'\n') => return self.end_object(),
            (State::InString { .. }, _) => {}
            (State::Object, b' ' | b'\t' | b'\r' | b'\n') => return self.object.text.push(byte),
            (State::Object, b'{') if !self.may_open() => {
                // The previous object was truncated.
                self.end_object();
                self.begin(byte);
            }
            (State::Object, b'{' | b'[') => self.open.push(byte),
            (State::Object, b'"') => self.state = State::InString { escaped: false },
            (State::Object, b'}' | b']') => drop(self.open.pop()),
            (State::Object, _) => {}
        }
        self.last = byte;
        self.object.text.push(byte);
        match self.state {
            State::Object if self.open.is_empty() => self.end_object(),
            _ if self.object.text.len() > OBJECT_BYTES_MAX => self.end_object(),
            _ => {}
        }
    }

    /// Whether a nested object is valid at this position.
    fn may_open(&self) -> bool {
        match self.last {
            b':' | b'[' => true,
            b',' => self.open.last() == Some(&b'['),
            _ => false,
        }
    }

    fn begin(&mut self, byte: u8) {
        self.object.line = self.line;
        self.object.column = self.column;
        self.state = if byte == b'{' { State::Object } else { State::Other };
        self.open.clear();
        self.open.extend((byte == b'{').then_some(byte));
    }

    fn end_object(&mut self) {
        let mut text = std::mem::take(&mut self.object.text);
        text.truncate(text.trim_ascii_end().len());
        self.found.push(Object { text, ..self.object });
        self.state = State::Between;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each object's line, column and text, checking that they do not depend on how the input is split.
    fn split(text: &str) -> Vec<(u64, usize, String)> {
        let all = |size: usize| {
            let mut splitter = Splitter::new();
            let mut found: Vec<Object> = text.as_bytes().chunks(size).flat_map(|piece| splitter.split(piece)).collect();
            found.extend(splitter.end());
            found
        };
        let found = all(text.len().max(1));
        assert_eq!(found, all(1), "{text}");
        found.into_iter().map(|it| (it.line, it.column, String::from_utf8(it.text).unwrap())).collect()
    }

    fn texts(text: &str) -> Vec<String> {
        split(text).into_iter().map(|(.., text)| text).collect()
    }

    #[test]
    fn all_layouts_give_the_same_objects() {
        let a = r#"{"a":"} \" ]"}"#;
        let b = r#"{"b":[{"c":1},{"d":[]}]}"#;
        for text in [
            format!("{a}\n{b}\n"),
            format!("{a}\r\n\r\n{b}"),
            format!("[{a},{b}]"),
            format!("[\n  {a},\n  {b}\n]\n"),
            format!("{a},\n{b},\n"),
            format!("{a}{b}"),
            format!("\u{feff}{a}\n\u{feff}{b}\n"),
        ] {
            assert_eq!(texts(&text), [a, b], "{text}");
        }
        let pretty = "{\n  \"b\": [\n    {\n      \"c\": 1\n    },\n    {}\n  ]\n}";
        assert_eq!(split(&format!("\n{pretty}\n {a}")), [(2, 0, pretty.into()), (10, 1, a.into())]);
        assert_eq!(texts(" \n"), [""; 0]);
    }

    #[test]
    fn invalid_text_loses_only_its_line() {
        let whole = r#"{"a":"b"}"#;
        for cut_off in [
            r#"{"a":"b"#,
            r#"{"a":"b""#,
            r#"{"a""#,
            r#"{"a":"b","#,
            r#"{"a":["b""#,
            r#"{"a":{"b":1}"#,
            "no json",
            "b\"}",
            "#",
        ] {
            let wanted = [(1, 0, cut_off.into()), (2, 0, whole.into())];
            assert_eq!(split(&format!("{cut_off}\n{whole}")).as_slice(), wanted, "{cut_off}");
            assert_eq!(texts(&format!("{whole}\n{cut_off}")), [whole, cut_off]);
        }
    }
}
