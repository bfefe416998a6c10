//! Splits text into words, and matches words and tags against patterns.

pub mod chinese;
#[cfg(test)]
mod tests;
mod wildcard;

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use kv_core::containment;
use rust_stemmers::{Algorithm, Stemmer};

use crate::{Result, unsupported};

/// The only word of an empty text in a field with `INDEXEMPTY`. No other word has a control character.
pub const EMPTY_WORD: &[u8] = &[1];
/// Longer words are neither stemmed nor matched approximately.
pub const NATURAL_WORD_BYTES_MAX: usize = 64;

const STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that the their then \
                          there these they this to was will with";

const LANGUAGES: [(&str, Algorithm); 18] = [
    ("english", Algorithm::English),
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

/// Its words in Latin letters are stemmed as English.
const CHINESE: (&str, Algorithm) = ("chinese", Algorithm::English);

pub struct Token {
    /// In lower case.
    pub word: Vec<u8>,
    /// Its bytes in the text.
    pub span: Range<usize>,
}

#[derive(PartialEq)]
pub struct Analyzer {
    language: (&'static str, Algorithm),
    stop_words: BTreeSet<Bytes>,
    has_own_stop_words: bool,
}

impl Default for Analyzer {
    fn default() -> Analyzer {
        let stop_words = STOP_WORDS.split(' ').map(Bytes::from).collect();
        Analyzer { language: LANGUAGES[0], stop_words, has_own_stop_words: false }
    }
}

impl Analyzer {
    pub fn language(&self) -> &'static str {
        self.language.0
    }

    pub fn own_stop_words(&self) -> Option<&BTreeSet<Bytes>> {
        self.has_own_stop_words.then_some(&self.stop_words)
    }

    pub(crate) fn set_language(&mut self, name: &[u8]) -> Result<()> {
        let mut languages = LANGUAGES.into_iter().chain([CHINESE]);
        let found = languages.find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        self.language = found.map_or_else(|| unsupported("the language", name), Ok)?;
        Ok(())
    }

    pub(crate) fn set_stop_words(&mut self, words: &[Bytes]) {
        self.stop_words = words.iter().map(|word| lowercase(word).into()).collect();
        self.has_own_stop_words = true;
    }

    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        self.stop_words.contains(word)
    }

    pub(crate) fn is_chinese(&self) -> bool {
        self.language.0 == CHINESE.0
    }

    /// In lower case, without stop words.
    pub(crate) fn words(&self, text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        self.tokens(text).map(|token| token.word).filter(|word| !self.is_stop_word(word))
    }

    /// With the stop words.
    pub(crate) fn tokens(&self, text: &[u8]) -> impl Iterator<Item = Token> {
        let is_chinese = self.is_chinese();
        let mut rest = text;
        std::iter::from_fn(move || {
            loop {
                let start = text.len() - rest.len();
                if is_chinese && let Some(pair) = chinese::take_pair(&mut rest) {
                    return Some(Token { word: pair.into(), span: start..start + pair.len() });
                }
                if is_chinese && chinese::skip_punctuation(&mut rest) {
                    continue;
                }
                if starts_with_word(rest) {
                    let word = take_word_until(&mut rest, |rest| is_chinese && chinese::ends_word(rest));
                    return Some(Token { word: lowercase(&word), span: start..text.len() - rest.len() });
                }
                rest = rest.get(1..)?;
            }
        })
    }

    /// The patterns of consecutive words that match the text.
    pub(crate) fn phrase(&self, text: &[u8]) -> impl Iterator<Item = Pattern> {
        let mut tokens = self.tokens(text).filter(|token| !self.is_stop_word(&token.word)).peekable();
        let mut previous_end = 0;
        std::iter::from_fn(move || {
            let Token { word, span } = tokens.next()?;
            let is_in_previous_pair = span.end == previous_end;
            previous_end = span.end;
            // In a document, another character may follow the last one of the phrase.
            let is_open = self.is_chinese() && tokens.peek().is_none() && chinese::is_one_character(&word);
            if is_open && is_in_previous_pair {
                return None;
            }
            Some(Pattern::with_stars(word, false, is_open))
        })
    }

    pub(crate) fn stem(&self, word: &[u8]) -> Vec<u8> {
        // Identifiers such as `user_1s` must stay distinct.
        let is_natural = word.len() <= NATURAL_WORD_BYTES_MAX
            && word.iter().all(|byte| byte.is_ascii_alphabetic() || !byte.is_ascii());
        containment::planted_panic("plantedstem", word);
        match str::from_utf8(word) {
            Ok(word) if is_natural => stem(self.language.1, word).into(),
            _ => word.into(),
        }
    }
}

/// Some Greek rules of `rust_stemmers` run on after they have changed the word. If the rest of the word is then in one
/// of their lists, they slice it at an outdated position. That panics for some words, and gives odd stems for others.
/// The versions that correct the rules also change those stems, which indexes have stored.
fn stem(algorithm: Algorithm, word: &str) -> String {
    let stemmer = Stemmer::create(algorithm);
    containment::expect_panic(|| stemmer.stem(word).into_owned()).unwrap_or_else(|| {
        // No list has a Latin letter, so this gives the stem that the rule had already computed.
        let mut stem = stemmer.stem(&format!("x{word}")).into_owned();
        stem.remove(0);
        stem
    })
}

pub fn starts_with_word(text: &[u8]) -> bool {
    match text {
        [b'\\', escaped, ..] => !escaped.is_ascii_control(),
        [byte, ..] => byte.is_ascii_alphanumeric() || *byte == b'_' || !byte.is_ascii(),
        [] => false,
    }
}

/// A backslash makes the next character a part of the word.
pub fn take_word(text: &mut &[u8]) -> Vec<u8> {
    take_word_until(text, |_| false)
}

fn take_word_until(text: &mut &[u8], is_end: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut word = vec![];
    while starts_with_word(text) && !is_end(text) {
        let at = usize::from(text[0] == b'\\');
        word.push(text[at]);
        *text = &text[at + 1..];
    }
    word
}

pub fn lowercase(text: &[u8]) -> Vec<u8> {
    match str::from_utf8(text) {
        // A final sigma must not depend on where a prefix ends.
        Ok(text) if !text.is_ascii() => text.to_lowercase().replace('ς', "σ").into(),
        _ => text.to_ascii_lowercase(),
    }
}

pub struct Pattern {
    pub text: Vec<u8>,
    pub kind: PatternKind,
}

#[derive(PartialEq, Eq)]
pub enum PatternKind {
    Exact,
    Stem(Vec<u8>),
    Prefix,
    Suffix,
    Infix,
    /// Within this Levenshtein distance.
    Fuzzy(usize),
    /// The text has `*`, `?` and backslashes.
    Wildcard,
}

impl Pattern {
    pub fn with_stars(text: Vec<u8>, has_leading: bool, has_trailing: bool) -> Pattern {
        let kind = match (has_leading, has_trailing) {
            (false, false) => PatternKind::Exact,
            (false, true) => PatternKind::Prefix,
            (true, false) => PatternKind::Suffix,
            (true, true) => PatternKind::Infix,
        };
        Pattern { text, kind }
    }

    /// The work units of matching this much text.
    pub fn cost(&self, text: &[u8]) -> usize {
        let passes = if self.kind == PatternKind::Wildcard { 1 + self.text.len() } else { 1 };
        passes * text.len() / 16
    }

    pub fn matches(&self, word: &[u8], analyzer: &Analyzer) -> bool {
        match &self.kind {
            PatternKind::Exact => word == self.text,
            PatternKind::Stem(stem) => analyzer.stem(word) == *stem,
            PatternKind::Prefix => word.starts_with(&self.text),
            PatternKind::Suffix => word.ends_with(&self.text),
            PatternKind::Infix => word.len() >= self.text.len() && memchr::memmem::find(word, &self.text).is_some(),
            PatternKind::Wildcard => word != EMPTY_WORD && wildcard::matches(&self.text, word),
            PatternKind::Fuzzy(distance) => {
                word != EMPTY_WORD
                    && word.len().abs_diff(self.text.len()) <= size_of::<char>() * distance
                    && strsim::levenshtein(&String::from_utf8_lossy(word), &String::from_utf8_lossy(&self.text))
                        <= *distance
            }
        }
    }
}
