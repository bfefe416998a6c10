//! A cursor over the arguments of a command.

use std::ops::Deref;

use bytes::Bytes;

use super::error::{CommandError, CommandResult};

/// Enough for every command name and option.
const KEYWORD_BYTES_MAX: usize = 32;

#[derive(Debug)]
pub struct Arguments<'a> {
    command: &'static str,
    rest: &'a [Bytes],
}

impl<'a> Arguments<'a> {
    pub fn new(command: &'static str, rest: &'a [Bytes]) -> Arguments<'a> {
        Arguments { command, rest }
    }

    /// The command's name in lower case.
    pub fn command(&self) -> &'static str {
        self.command
    }

    /// The arguments that have not been consumed.
    pub fn rest(&self) -> &'a [Bytes] {
        self.rest
    }

    pub fn optional(&mut self) -> Option<&'a Bytes> {
        self.rest.split_off_first()
    }

    pub fn bytes(&mut self) -> CommandResult<&'a Bytes> {
        self.optional().ok_or(CommandError::Syntax)
    }

    pub fn keyword(&mut self) -> Option<Keyword> {
        self.optional().map(|argument| Keyword::new(argument))
    }

    pub fn integer(&mut self) -> CommandResult<i64> {
        parse_integer(self.bytes()?)
    }

    /// An integer, where a negative one counts as 0.
    pub fn clamped(&mut self) -> CommandResult<usize> {
        Ok(self.integer()?.max(0) as usize)
    }

    /// Consumes the next argument if it is `keyword`.
    pub fn skip_keyword(&mut self, keyword: &str) -> bool {
        self.rest.first().is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes())) && self.optional().is_some()
    }

    /// The syntax error of some subcommands.
    pub fn subcommand_error(&self) -> CommandError {
        let name = self.command.to_uppercase();
        let (container, name) = name.split_once('|').unwrap_or_default();
        CommandError::other(format!(
            "unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."
        ))
    }

    /// An integer of at least `min`. Any other argument gets the error `message`.
    pub fn at_least(&mut self, min: usize, message: &'static str) -> CommandResult<usize> {
        let number = parse_integer(self.bytes()?).ok().and_then(|number| usize::try_from(number).ok());
        number.filter(|number| *number >= min).ok_or(CommandError::other(message))
    }

    pub fn take(&mut self, count: usize) -> CommandResult<&'a [Bytes]> {
        self.rest.split_off(..count).ok_or(CommandError::Syntax)
    }

    /// Fails if arguments remain.
    pub fn end(&self) -> CommandResult<()> {
        if self.rest.is_empty() { Ok(()) } else { Err(CommandError::Syntax) }
    }
}

/// An argument in upper case, without an allocation. It is empty if the argument cannot be a keyword.
pub struct Keyword {
    bytes: [u8; KEYWORD_BYTES_MAX],
    length: usize,
}

impl Keyword {
    pub fn new(argument: &[u8]) -> Keyword {
        let length = if argument.len() <= KEYWORD_BYTES_MAX { argument.len() } else { 0 };
        let mut bytes = [0; KEYWORD_BYTES_MAX];
        bytes[..length].copy_from_slice(&argument[..length]);
        bytes.make_ascii_uppercase();
        Keyword { bytes, length }
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Deref for Keyword {
    type Target = str;

    fn deref(&self) -> &str {
        str::from_utf8(self.as_bytes()).unwrap_or_default()
    }
}

/// Accepts only the canonical form, as Redis does: not `+1`, `01` or `-0`.
pub fn parse_integer(text: &[u8]) -> CommandResult<i64> {
    const BYTES_MAX: usize = "-9223372036854775808".len();
    let is_canonical = text.len() <= BYTES_MAX && matches!(text, b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    is_canonical.then(|| str::from_utf8(text).ok()?.parse().ok()).flatten().ok_or(CommandError::NotAnInteger)
}

/// Roughly the memory that these arguments occupy.
pub fn weight(arguments: &[Bytes]) -> usize {
    arguments.iter().map(|argument| size_of::<Bytes>() + argument.len()).sum()
}

pub fn check_pattern_length(bytes: usize) -> CommandResult<()> {
    const PATTERN_BYTES_MAX: usize = 64 << 10;
    if bytes > PATTERN_BYTES_MAX {
        return Err(CommandError::other(format!("patterns are limited to {PATTERN_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// An upper estimate of the memory that a parsed command keeps. Unlike [`weight`], it includes spare capacity and the
/// allocator's rounding, which dominate when the words are short.
pub fn memory(words: &[Bytes]) -> usize {
    const ALLOCATION_BYTES_MIN: usize = 64;
    let allocations = words.iter().map(|word| (word.len() + word.len() / 4).max(ALLOCATION_BYTES_MIN));
    allocations.sum::<usize>() + words.len().next_power_of_two().max(4) * size_of::<Bytes>()
}

#[cfg(test)]
pub fn split(line: &str) -> Vec<Bytes> {
    line.split_whitespace().map(|word| Bytes::from(word.to_string())).collect()
}
