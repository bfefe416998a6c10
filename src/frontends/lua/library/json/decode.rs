//! `cjson.decode`.

use crate::number;
use crate::run_state::JsonSettings;
use crate::vm::{Error, Lua, REGISTRY, Result};

/// Pushes the value of the JSON text in the first argument.
pub(super) fn decode(lua: &Lua, settings: JsonSettings) -> Result {
    let text = lua.bytes_argument(1)?;
    if matches!(text, [0, _, ..] | [_, 0, ..]) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    lua.charge(text.len() / 2)?;
    let mut decoder = Decoder { lua, settings, text, position: 0, token: Token::End, token_start: 0, string: vec![] };
    decoder.advance();
    decoder.value(0)?;
    decoder.advance();
    decoder.expect(Token::End, "the end")
}

#[derive(Clone, Copy, PartialEq)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Colon,
    Comma,
    /// The contents are in `Decoder::string`.
    String,
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Invalid(&'static str),
}

impl Token {
    fn name(self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::String => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(reason) => reason,
        }
    }
}

struct Decoder<'a> {
    lua: &'a Lua<'a>,
    settings: JsonSettings,
    text: &'a [u8],
    position: usize,
    token: Token,
    token_start: usize,
    string: Vec<u8>,
}

impl Decoder<'_> {
    /// Pushes the value that starts with the current token.
    fn value(&mut self, depth: i32) -> Result {
        self.lua.charge(4)?;
        match self.token {
            Token::Null => self.lua.push_null(),
            Token::Boolean(value) => self.lua.push_boolean(value),
            Token::Number(number) => self.lua.push_number(number),
            Token::String => return self.lua.push_bytes(&self.string),
            Token::ArrayBegin => return self.array(depth + 1),
            Token::ObjectBegin => return self.object(depth + 1),
            _ => return Err(self.unexpected("value")),
        }
        Ok(())
    }

    fn array(&mut self, depth: i32) -> Result {
        let mut has_more = self.open(Token::ArrayEnd, depth)?;
        if self.settings.decode_array_with_array_mt == JsonSettings::ON {
            self.lua.push_field(REGISTRY, "array_metatable");
            self.lua.set_metatable();
        }
        let mut length = 0;
        while has_more {
            self.value(depth)?;
            length += 1;
            self.lua.set_element(length);
            has_more = self.separator(Token::ArrayEnd, "comma or array end")?;
        }
        Ok(())
    }

    fn object(&mut self, depth: i32) -> Result {
        let mut has_more = self.open(Token::ObjectEnd, depth)?;
        while has_more {
            self.key()?;
            self.value(depth)?;
            self.lua.set_entry()?;
            has_more = self.separator(Token::ObjectEnd, "comma or object end")?;
        }
        Ok(())
    }

    fn key(&mut self) -> Result {
        self.expect(Token::String, "object key string")?;
        self.lua.push_bytes(&self.string)?;
        self.advance();
        self.expect(Token::Colon, "colon")?;
        self.advance();
        Ok(())
    }

    /// Pushes a table, and returns whether an entry follows.
    fn open(&mut self, end: Token, depth: i32) -> Result<bool> {
        if depth > self.settings.decode_max_depth.min(JsonSettings::DEPTH_MAX) {
            let message = format!("Found too many nested data structures ({depth}) at character {}", self.position);
            return Err(Error::Message(message));
        }
        self.lua.reserve(3)?;
        self.lua.push_table();
        self.advance();
        Ok(self.token != end)
    }

    /// Returns whether another entry follows.
    fn separator(&mut self, end: Token, expected: &str) -> Result<bool> {
        self.advance();
        if self.token == end {
            return Ok(false);
        }
        self.expect(Token::Comma, expected)?;
        self.advance();
        Ok(true)
    }

    fn expect(&self, token: Token, expected: &str) -> Result {
        if self.token == token { Ok(()) } else { Err(self.unexpected(expected)) }
    }

    fn unexpected(&self, expected: &str) -> Error {
        let offset = if matches!(self.token, Token::Invalid(_)) { self.position } else { self.token_start };
        Error::Message(format!("Expected {expected} but found {} at character {}", self.token.name(), offset + 1))
    }

    fn advance(&mut self) {
        while matches!(self.text.get(self.position), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.position += 1;
        }
        self.token_start = self.position;
        let (token, length) = match &self.text[self.position..] {
            [] | [0, ..] => (Token::End, 0),
            [b'{', ..] => (Token::ObjectBegin, 1),
            [b'}', ..] => (Token::ObjectEnd, 1),
            [b'[', ..] => (Token::ArrayBegin, 1),
            [b']', ..] => (Token::ArrayEnd, 1),
            [b':', ..] => (Token::Colon, 1),
            [b',', ..] => (Token::Comma, 1),
            [b'"', ..] => self.read_string().map_or_else(|reason| (Token::Invalid(reason), 0), |()| (Token::String, 1)),
            rest if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            rest if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            rest if rest.starts_with(b"null") => (Token::Null, 4),
            rest => self.read_number(rest),
        };
        self.token = token;
        self.position += length;
    }

    fn read_number(&self, text: &[u8]) -> (Token, usize) {
        let is_lenient = self.settings.decode_invalid_numbers == JsonSettings::ON;
        let is_extension = matches!(
            text.strip_prefix(b"-").unwrap_or(text),
            [b'+' | b'i' | b'I' | b'n' | b'N', ..] | [b'0', b'0'..=b'9' | b'x' | b'X', ..]
        );
        match (number::parse_prefix(text), text[0]) {
            (Some((number, length)), first) if first != b'.' && (is_lenient || !is_extension) => {
                (Token::Number(number), length)
            }
            (_, b'-' | b'0'..=b'9') => (Token::Invalid("invalid number"), 0),
            (_, b'+') if is_lenient => (Token::Invalid("invalid number"), 0),
            _ => (Token::Invalid("invalid token"), 0),
        }
    }

    /// Stops at the closing quote or at the error.
    fn read_string(&mut self) -> std::result::Result<(), &'static str> {
        self.string.clear();
        self.position += 1;
        loop {
            let rest = &self.text[self.position..];
            self.position += match rest {
                [] | [0, ..] => return Err("unexpected end of string"),
                [b'"', ..] => return Ok(()),
                [b'\\', b'u', ..] => {
                    let units = rest.chunks(6).map_while(utf16_escape);
                    let character = char::decode_utf16(units).next().and_then(|decoded| decoded.ok());
                    let character = character.ok_or("invalid unicode escape code")?;
                    self.string.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
                    6 * character.len_utf16()
                }
                [b'\\', escaped @ ..] => {
                    let known = b"\"\\/btnfr".iter().position(|code| Some(code) == escaped.first());
                    self.string.push(b"\"\\/\x08\t\n\x0c\r"[known.ok_or("invalid escape code")?]);
                    2
                }
                _ => {
                    let length = rest.iter().position(|byte| matches!(byte, 0 | b'"' | b'\\')).unwrap_or(rest.len());
                    self.string.extend(&rest[..length]);
                    length
                }
            };
        }
    }
}

fn utf16_escape(escape: &[u8]) -> Option<u16> {
    let digits = escape.strip_prefix(b"\\u").filter(|digits| digits.len() == 4)?;
    digits.iter().try_fold(0, |unit, digit| Some((unit << 4) | char::from(*digit).to_digit(16)? as u16))
}
