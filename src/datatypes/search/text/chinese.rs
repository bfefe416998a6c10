//! Chinese has no spaces, so each of its characters starts a word: the pair with the next character, or else the
//! character alone. Any part of a text is then a phrase of such words, and no dictionary is needed.
//!
//! Indexes store these words, so the ranges of characters must not change.

use std::ops::RangeInclusive;

/// Han characters with their iteration marks, and Japanese kana.
const LETTERS: [RangeInclusive<u32>; 6] =
    [0x3005..=0x3007, 0x3040..=0x30ff, 0x3400..=0x4dbf, 0x4e00..=0x9fff, 0xf900..=0xfaff, 0x20000..=0x3ffff];
const PUNCTUATION: [RangeInclusive<u32>; 6] =
    [0x2000..=0x206f, 0x3000..=0x3004, 0x3008..=0x303f, 0xff00..=0xff0f, 0xff1a..=0xff20, 0xff5b..=0xff65];

fn first_character(text: &[u8]) -> Option<char> {
    text[..text.len().min(size_of::<char>())].utf8_chunks().next()?.valid().chars().next()
}

fn is_letter(character: char) -> bool {
    LETTERS.iter().any(|range| range.contains(&character.into()))
}

fn is_punctuation(character: char) -> bool {
    PUNCTUATION.iter().any(|range| range.contains(&character.into()))
}

/// Zero unless the text starts with a letter.
pub fn letter_bytes(text: &[u8]) -> usize {
    first_character(text).filter(|character| is_letter(*character)).map_or(0, char::len_utf8)
}

/// Returns the word that starts the text, and removes only its first character.
pub fn take_pair<'a>(text: &mut &'a [u8]) -> Option<&'a [u8]> {
    let first = letter_bytes(text);
    if first == 0 {
        return None;
    }
    let pair = &text[..first + letter_bytes(&text[first..])];
    *text = &text[first..];
    Some(pair)
}

pub fn skip_punctuation(text: &mut &[u8]) -> bool {
    let Some(character) = first_character(text).filter(|character| is_punctuation(*character)) else { return false };
    *text = &text[character.len_utf8()..];
    true
}

/// Whether a word of another script ends before this text.
pub fn ends_word(text: &[u8]) -> bool {
    first_character(text).is_some_and(|character| is_letter(character) || is_punctuation(character))
}

pub fn is_one_character(word: &[u8]) -> bool {
    letter_bytes(word) == word.len()
}

pub fn is_pair(word: &[u8]) -> bool {
    let first = letter_bytes(word);
    first > 0 && letter_bytes(&word[first..]) > 0
}

/// Whether the text is more than one word of another script.
pub fn needs_splitting(text: &[u8]) -> bool {
    (0..text.len()).any(|at| ends_word(&text[at..]))
}
