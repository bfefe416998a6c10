//! Redis's glob patterns: `*`, `?`, `[a-z]`, `[^a]`, and `\` to escape.

use bytes::Bytes;

/// A compiled pattern. The cost of a match depends only on the text: it is at worst quadratic in its length.
#[derive(PartialEq, Eq, Debug)]
pub struct Pattern {
    tokens: Box<[Token]>,
    classes: Box<[ByteSet]>,
    prefix: Bytes,
}

#[derive(PartialEq, Eq, Debug)]
enum Token {
    Star,
    Any,
    Byte(u8),
    /// An index into `classes`.
    Class(u32),
}

/// One bit for each byte value.
type ByteSet = [u128; 2];

impl Pattern {
    pub fn new(mut source: &[u8]) -> Pattern {
        let (mut tokens, mut classes) = (vec![], vec![]);
        let mut class = |source, is_negated| {
            let (members, rest) = parse_class(source);
            classes.push(if is_negated { members.map(|bits| !bits) } else { members });
            (Token::Class(classes.len() as u32 - 1), rest)
        };
        loop {
            let token;
            (token, source) = match source {
                [] => break,
                [b'*', rest @ ..] => (Token::Star, rest),
                [b'?', rest @ ..] => (Token::Any, rest),
                [b'[', b'^', rest @ ..] => class(rest, true),
                [b'[', rest @ ..] => class(rest, false),
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Token::Byte(*byte), rest),
            };
            if token != Token::Star || tokens.last() != Some(&Token::Star) {
                tokens.push(token);
            }
        }
        let prefix = tokens.iter().map_while(|token| if let Token::Byte(byte) = token { Some(*byte) } else { None });
        let prefix = prefix.collect::<Box<[u8]>>().into();
        Pattern { tokens: tokens.into(), classes: classes.into(), prefix }
    }

    /// Up to 20 times the length of the source.
    pub fn heap_bytes(&self) -> usize {
        size_of_val(&*self.tokens) + size_of_val(&*self.classes) + self.prefix.len()
    }

    /// Every match starts with these bytes.
    pub fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// An estimate of the comparisons that matching `text` takes at worst.
    pub fn cost(&self, text: &[u8]) -> usize {
        text.len() * self.tokens.len().min(text.len())
    }

    pub fn matches(&self, text: &[u8]) -> bool {
        let Some(mut text) = text.strip_prefix(&self.prefix[..]) else { return false };
        let mut tokens = &self.tokens[self.prefix.len()..];
        // Only the last star ever needs to consume more.
        let mut backtrack: Option<(&[Token], &[u8])> = None;
        loop {
            match (tokens, text, backtrack) {
                ([], [], _) | ([Token::Star], ..) => return true,
                ([Token::Star, rest @ ..], ..) => (tokens, backtrack) = (rest, Some((rest, text))),
                ([token, rest @ ..], [byte, tail @ ..], _) if self.accepts(token, *byte) => {
                    (tokens, text) = (rest, tail)
                }
                (.., Some((rest, [_, tail @ ..]))) => (tokens, text, backtrack) = (rest, tail, Some((rest, tail))),
                _ => return false,
            }
        }
    }

    fn accepts(&self, token: &Token, byte: u8) -> bool {
        match token {
            Token::Star | Token::Any => true,
            Token::Byte(expected) => *expected == byte,
            Token::Class(index) => (self.classes[*index as usize][usize::from(byte / 128)] >> (byte % 128)) & 1 == 1,
        }
    }
}

/// Returns the members of a class and the rest of the pattern. An unclosed class ends with the pattern.
fn parse_class(mut source: &[u8]) -> (ByteSet, &[u8]) {
    let mut members = ByteSet::default();
    loop {
        let (first, last, rest) = match source {
            [b']', rest @ ..] | rest @ [] => return (members, rest),
            [b'\\', byte, rest @ ..] => (*byte, *byte, rest),
            [first, b'-', last, rest @ ..] => (*first.min(last), *first.max(last), rest),
            [byte, rest @ ..] => (*byte, *byte, rest),
        };
        for half in first / 128..=last / 128 {
            let (low, high) = (first.max(half * 128) % 128, last.min(half * 128 + 127) % 128);
            members[usize::from(half)] |= (u128::MAX << low) & (u128::MAX >> (127 - high));
        }
        source = rest;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches(pattern: &[u8], text: &[u8]) -> bool {
        Pattern::new(pattern).matches(text)
    }

    fn prefix(pattern: &[u8]) -> Vec<u8> {
        Pattern::new(pattern).prefix().to_vec()
    }

    #[test]
    fn patterns_mean_what_they_do_in_redis() {
        let cases = [
            ("*", "", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h*l*o", "hello world", false),
            ("*a*b", "xaxbxaxb", true),
            ("h[ae]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            (r"h\*llo", "h*llo", true),
            (r"h\*llo", "hello", false),
            (r"[\]]", "]", true),
            ("[abc", "c", true),
            ("", "a", false),
        ];
        for (pattern, text, expected) in cases {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
        assert_eq!(prefix(b"user:*:name"), b"user:");
        assert_eq!(prefix(b"user"), b"user");
    }

    #[test]
    fn many_stars_take_no_time() {
        let pattern = "a*".repeat(1000) + "b";
        assert!(!matches(pattern.as_bytes(), &[b'a'; 4000]));
    }

    proptest! {
        #[test]
        fn a_range_matches_the_bytes_between_its_ends(first in 0..=b'Z', last: u8, byte: u8) {
            let is_member = (first.min(last)..=first.max(last)).contains(&byte);
            prop_assert_eq!(matches(&[b'[', first, b'-', last, b']'], &[byte]), is_member);
            prop_assert_eq!(matches(&[b'[', b'^', first, b'-', last, b']'], &[byte]), !is_member);
        }

        #[test]
        fn what_matches_begins_with_the_prefix(pattern in r"[ab*?\[\]\\^-]{0,8}", text in "[ab]{0,8}") {
            if matches(pattern.as_bytes(), text.as_bytes()) {
                prop_assert!(text.as_bytes().starts_with(&prefix(pattern.as_bytes())));
            }
        }
    }
}
