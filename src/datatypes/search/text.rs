//! Splits text into words, and matches words and tags against patterns.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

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
        let found = LANGUAGES.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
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

    /// In lower case, without stop words.
    pub(crate) fn words(&self, mut text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let all = std::iter::from_fn(move || {
            while !starts_with_word(text) {
                text = text.get(1..)?;
            }
            Some(lowercase(&take_word(&mut text)))
        });
        all.filter(|word| !self.is_stop_word(word))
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
    let mut word = vec![];
    while starts_with_word(text) {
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

    pub fn matches(&self, word: &[u8], analyzer: &Analyzer) -> bool {
        match &self.kind {
            PatternKind::Exact => word == self.text,
            PatternKind::Stem(stem) => analyzer.stem(word) == *stem,
            PatternKind::Prefix => word.starts_with(&self.text),
            PatternKind::Suffix => word.ends_with(&self.text),
            PatternKind::Infix => word.len() >= self.text.len() && memchr::memmem::find(word, &self.text).is_some(),
            PatternKind::Fuzzy(distance) => {
                word != EMPTY_WORD
                    && word.len().abs_diff(self.text.len()) <= size_of::<char>() * distance
                    && strsim::levenshtein(&String::from_utf8_lossy(word), &String::from_utf8_lossy(&self.text))
                        <= *distance
            }
        }
    }
}
