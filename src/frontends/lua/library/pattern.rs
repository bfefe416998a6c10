//! A metered matcher for Lua 5.1 patterns. It backtracks on the heap, where Lua's own matcher recurses.
//!
//! As in Lua, a pattern ends at its first NUL, and a malformed item is an error only if matching reaches it.

use std::ops::Range;

use crate::budget::Meter;
use crate::vm::Result;

const CAPTURES_MAX: usize = 32;
/// Each repeated or optional item of a pattern needs at most one choice.
const CHOICES_MAX: usize = 100_000;
/// Work is counted in bytes examined, and charged in batches.
const WORK_PER_STEP: usize = 4;
const WORK_PER_BATCH: usize = 1024;

#[derive(Clone, Copy)]
pub(super) enum Capture {
    /// The start and end in the subject.
    Text(usize, usize),
    /// `()`.
    Position(usize),
}

/// The progress of a match. Patterns have no alternation, so resuming here overwrites exactly the captures that were
/// made since.
#[derive(Clone, Copy, Default)]
struct Cursor {
    subject: usize,
    pattern: usize,
    captures: usize,
    /// One bit for each capture that is not closed yet.
    open: u32,
}

/// How to retry a repetition when the rest of the pattern fails.
enum Choice {
    /// Give back one byte, down to this position in the subject.
    Shorter(usize),
    /// Take one more byte of the class at this position in the pattern.
    Longer(usize),
}

pub(super) struct Matcher<'a> {
    pub subject: &'a [u8],
    pattern: &'a [u8],
    meter: &'a Meter,
    work: usize,
    at: Cursor,
    captures: [Capture; CAPTURES_MAX],
    choices: Vec<(Cursor, Choice)>,
}

impl<'a> Matcher<'a> {
    pub fn new(subject: &'a [u8], pattern: &'a [u8], meter: &'a Meter) -> Matcher<'a> {
        let captures = [Capture::Position(0); CAPTURES_MAX];
        Matcher { subject, pattern, meter, work: 0, at: Cursor::default(), captures, choices: vec![] }
    }

    /// The first match at or after `from`, or only at `from` if it is anchored.
    pub fn find(&mut self, from: usize, is_anchored: bool) -> Result<Option<Range<usize>>> {
        let last = if is_anchored { from } else { self.subject.len() };
        for start in from..last + 1 {
            if self.matches_at(start)? {
                return Ok(Some(start..self.at.subject));
            }
        }
        Ok(None)
    }

    pub fn capture_count(&self) -> usize {
        self.at.captures
    }

    /// A capture of the last match. In a pattern without captures, the first one is the `whole` match.
    pub fn capture(&self, index: usize, whole: &Range<usize>) -> Result<Capture> {
        match index < self.at.captures {
            true if self.at.open & (1 << index) != 0 => Err("unfinished capture".into()),
            true => Ok(self.captures[index]),
            false if index == 0 => Ok(Capture::Text(whole.start, whole.end)),
            false => Err("invalid capture index".into()),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.choices.capacity() * size_of::<(Cursor, Choice)>()
    }

    #[inline]
    pub fn charge(&mut self, work: usize) -> Result {
        self.work += work;
        if self.work >= WORK_PER_BATCH {
            self.meter.charge(std::mem::take(&mut self.work) / WORK_PER_STEP)?;
        }
        Ok(())
    }

    fn matches_at(&mut self, start: usize) -> Result<bool> {
        self.at = Cursor { subject: start, pattern: 0, captures: 0, open: 0 };
        self.choices.clear();
        loop {
            self.charge(2)?;
            let matched = match (self.byte(self.at.pattern), self.byte(self.at.pattern + 1)) {
                (0, _) => return Ok(true),
                (b'$', 0) => self.advance(1, 0) && self.at.subject == self.subject.len(),
                (b'(', next) => self.open_capture(next == b')')?,
                (b')', _) => self.close_capture()?,
                (b'%', b'b') => self.balanced()?,
                (b'%', b'f') => self.frontier()?,
                (b'%', digit @ b'0'..=b'9') => self.back_reference(digit.wrapping_sub(b'1').into())?,
                _ => self.repetition()?,
            };
            if !matched && !self.backtrack()? {
                return Ok(false);
            }
        }
    }

    fn backtrack(&mut self) -> Result<bool> {
        while let Some((cursor, choice)) = self.choices.last_mut() {
            let position = cursor.subject;
            match *choice {
                Choice::Shorter(least) if position > least => {
                    cursor.subject -= 1;
                    self.at = *cursor;
                    return Ok(true);
                }
                Choice::Longer(start) => {
                    let class = &self.pattern[start..cursor.pattern - 1];
                    cursor.subject += 1;
                    self.at = *cursor;
                    if self.accepts(class, position)? {
                        return Ok(true);
                    }
                }
                Choice::Shorter(_) => {}
            }
            self.choices.pop();
        }
        Ok(false)
    }

    fn byte(&self, position: usize) -> u8 {
        if position < self.pattern.len() { self.pattern[position] } else { 0 }
    }

    /// Moves past an item that has matched.
    fn advance(&mut self, pattern: usize, subject: usize) -> bool {
        self.at.pattern += pattern;
        self.at.subject += subject;
        true
    }

    fn open_capture(&mut self, is_position: bool) -> Result<bool> {
        let capture = self.captures.get_mut(self.at.captures).ok_or("too many captures")?;
        *capture = Capture::Position(self.at.subject);
        self.at.open |= u32::from(!is_position) << self.at.captures;
        self.at.captures += 1;
        Ok(self.advance(1 + usize::from(is_position), 0))
    }

    fn close_capture(&mut self) -> Result<bool> {
        let index = self.at.open.checked_ilog2().ok_or("invalid pattern capture")? as usize;
        let (Capture::Text(start, _) | Capture::Position(start)) = self.captures[index];
        self.captures[index] = Capture::Text(start, self.at.subject);
        self.at.open ^= 1 << index;
        Ok(self.advance(1, 0))
    }

    fn back_reference(&mut self, index: usize) -> Result<bool> {
        if index >= self.at.captures || self.at.open & (1 << index) != 0 {
            return Err("invalid capture index".into());
        }
        let Capture::Text(start, end) = self.captures[index] else { return Ok(false) };
        let Some(candidate) = self.subject[self.at.subject..].get(..end - start) else { return Ok(false) };
        self.charge(candidate.len() / 32)?;
        Ok(*candidate == self.subject[start..end] && self.advance(2, end - start))
    }

    fn balanced(&mut self) -> Result<bool> {
        let (open, close) = (self.byte(self.at.pattern + 2), self.byte(self.at.pattern + 3));
        if open == 0 || close == 0 {
            return Err("unbalanced pattern".into());
        }
        let Some(inside) = self.subject[self.at.subject..].strip_prefix(&[open]) else { return Ok(false) };
        let mut depth = 1;
        let end = inside.iter().position(|byte| {
            depth += if *byte == close { -1 } else { i32::from(*byte == open) };
            depth == 0
        });
        self.charge(end.unwrap_or(inside.len()))?;
        Ok(end.is_some_and(|end| self.advance(4, end + 2)))
    }

    fn frontier(&mut self) -> Result<bool> {
        self.advance(2, 0);
        if self.byte(self.at.pattern) != b'[' {
            return Err("missing '[' after '%f' in pattern".into());
        }
        let class = self.class()?;
        self.charge(class.len())?;
        let contains = |position: usize| in_class(class, self.subject.get(position).copied().unwrap_or(0));
        Ok(!contains(self.at.subject.wrapping_sub(1)) && contains(self.at.subject))
    }

    /// Matches a character class with its optional quantifier.
    fn repetition(&mut self) -> Result<bool> {
        let Cursor { subject: start, pattern: class_start, .. } = self.at;
        let class = self.class()?;
        let (least, most) = match self.byte(self.at.pattern) {
            b'?' => (0, 1),
            b'*' => (0, usize::MAX),
            b'+' => (1, usize::MAX),
            b'-' => {
                self.charge(class.len())?;
                self.advance(1, 0);
                return self.remember(Choice::Longer(class_start));
            }
            _ => return Ok(self.accepts(class, start)? && self.advance(0, 1)),
        };
        let mut count = if matches!(class, b".") { most.min(self.subject.len() - start) } else { 0 };
        while count < most && self.accepts(class, start + count)? {
            count += 1;
        }
        self.advance(1, count);
        if count > least { self.remember(Choice::Shorter(start + least)) } else { Ok(count == least) }
    }

    fn remember(&mut self, choice: Choice) -> Result<bool> {
        if self.choices.len() == CHOICES_MAX {
            return Err("pattern too complex".into());
        }
        self.choices.push((self.at, choice));
        Ok(true)
    }

    /// Reads a character class from the pattern: `a`, `.`, `%a` or `[...]`.
    #[inline]
    fn class(&mut self) -> Result<&'a [u8]> {
        let start = self.at.pattern;
        self.at.pattern = match (self.byte(start), self.byte(start + 1)) {
            (b'%', 0) => return Err("malformed pattern (ends with '%')".into()),
            (b'%', _) => start + 2,
            (b'[', next) => self.set_end(start + 1 + usize::from(next == b'^'))?,
            _ => start + 1,
        };
        Ok(&self.pattern[start..self.at.pattern])
    }

    fn set_end(&self, first: usize) -> Result<usize> {
        let mut position = first;
        loop {
            position += match self.byte(position) {
                0 => return Err("malformed pattern (missing ']')".into()),
                b']' if position > first => return Ok(position + 1),
                b'%' if self.byte(position + 1) != 0 => 2,
                _ => 1,
            };
        }
    }

    #[inline]
    fn accepts(&mut self, class: &[u8], position: usize) -> Result<bool> {
        self.charge(1 + class.len() / 4)?;
        Ok(position < self.subject.len() && in_class(class, self.subject[position]))
    }
}

#[inline]
fn in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [single] => *single == b'.' || *single == byte,
        [b'%', name] => in_named_class(*name, byte),
        [b'[', b'^', set @ ..] => !in_set(set, byte),
        _ => in_set(&class[1..], byte),
    }
}

/// `set` includes the closing bracket.
fn in_set(mut set: &[u8], byte: u8) -> bool {
    loop {
        let (found, length) = match *set {
            [] | [_] => return false,
            [b'%', name, ..] => (in_named_class(name, byte), 2),
            [low, b'-', high, _, ..] => (low <= byte && byte <= high, 3),
            [single, ..] => (single == byte, 1),
        };
        if found {
            return true;
        }
        set = &set[length..];
    }
}

fn in_named_class(name: u8, byte: u8) -> bool {
    let found = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    found == name.is_ascii_lowercase()
}
