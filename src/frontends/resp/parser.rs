//! From bytes to commands.
//!
//! A command is an array of bulk strings, `*2\r\n$3\r\nGET\r\n$3\r\nfoo\r\n`, or an inline command. Lengths are checked
//! before anything is allocated, and an array that arrives in pieces is not parsed again with each piece.
//!
//! Arguments are copied. A key or value may end up in a cache, where a slice would keep the whole read buffer alive.

use bytes::{Buf, Bytes, BytesMut};
use kv_core::blob;

use super::inline;

const INLINE_BYTES_MAX: usize = 64 << 10;
/// The longest line that states a length.
const LENGTH_BYTES_MAX: usize = 32;
/// A number of this many digits cannot overflow.
const SHORT_DIGITS_MAX: usize = 9;
const SHORT_ARGUMENTS_MAX: usize = 8;
/// What [`blob::compact`] allocates for the shortest argument.
const ALLOCATION_BYTES_MIN: usize = 64;

/// How large a command may get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParserLimits {
    /// Including the command name.
    pub arguments_max: usize,
    /// For the memory of all arguments, which also limits their number.
    pub bytes_max: usize,
    /// Ends the error of a command that exceeds them.
    pub explanation: &'static str,
}

/// Malformed or oversized input. The connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProtocolError {
    #[error("invalid multibulk length")]
    Count,
    #[error("invalid bulk length")]
    Length,
    #[error("invalid multibulk length: {0}")]
    TooManyArguments(&'static str),
    #[error("invalid bulk length: {0}")]
    TooManyBytes(&'static str),
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    NoBulk(u8),
    #[error("too big inline request: the limit is {} KiB", INLINE_BYTES_MAX >> 10)]
    Inline,
    #[error("unbalanced quotes in request")]
    Quotes,
}

/// Cuts a byte stream into commands. Its fields describe the command that has begun to arrive.
#[derive(Debug, Default)]
pub struct Parser {
    arguments: Vec<Bytes>,
    missing: usize,
    bytes: usize,
    /// The length of the next argument, once that was read.
    length: Option<usize>,
}

impl Parser {
    /// Whether no command has begun to arrive.
    #[inline]
    pub fn is_between_commands(&self) -> bool {
        self.missing == 0
    }

    /// Takes the next whole command off the front of `input`, if there is one: its name and arguments, never empty.
    ///
    /// # Errors
    /// [`ProtocolError`].
    pub fn next(&mut self, input: &mut BytesMut, limits: ParserLimits) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        if self.missing == 0
            && let Some((words, length)) = short_command(input, limits)
        {
            input.advance(length);
            return Ok(Some(words));
        }
        while self.missing == 0 {
            match input.first() {
                None => return Ok(None),
                Some(b'*') => {
                    let Some(count) = length(input).ok_or(ProtocolError::Count)? else { return Ok(None) };
                    // Redis ignores empty and null arrays.
                    self.missing = usize::try_from(count).unwrap_or(0);
                    if self.missing > limits.arguments_max.min(limits.bytes_max / memory(0)) {
                        return Err(ProtocolError::TooManyArguments(limits.explanation));
                    }
                }
                Some(_) => {
                    let Some(line) = line(input)? else { return Ok(None) };
                    let words = inline::split(&line).ok_or(ProtocolError::Quotes)?;
                    if !words.is_empty() {
                        return Ok(Some(words));
                    }
                }
            }
        }
        while self.missing > 0 {
            if !self.take_argument(input, limits)? {
                return Ok(None);
            }
        }
        Ok(Some(std::mem::take(self).arguments))
    }

    /// Takes the next argument, if it is there.
    fn take_argument(&mut self, input: &mut BytesMut, limits: ParserLimits) -> Result<bool, ProtocolError> {
        let length = match self.length {
            Some(length) => length,
            None => {
                match input.first() {
                    None => return Ok(false),
                    Some(b'$') => {}
                    Some(other) => return Err(ProtocolError::NoBulk(*other)),
                }
                let Some(length) = length(input).ok_or(ProtocolError::Length)? else { return Ok(false) };
                let length = usize::try_from(length).map_err(|_| ProtocolError::Length)?;
                self.bytes = self.bytes.saturating_add(memory(length));
                if self.bytes > limits.bytes_max {
                    return Err(ProtocolError::TooManyBytes(limits.explanation));
                }
                *self.length.insert(length)
            }
        };
        const END: usize = b"\r\n".len();
        if input.len() < length + END {
            return Ok(false);
        }
        self.arguments.push(copy(&input[..length]));
        input.advance(length + END);
        (self.length, self.missing) = (None, self.missing - 1);
        Ok(true)
    }
}

/// A command that [`peek_command`] has found.
#[derive(Clone, Copy)]
pub struct PeekedCommand<'a> {
    pub name: &'a [u8],
    pub first_argument: Option<&'a [u8]>,
    /// Including the name.
    pub words: usize,
    /// Its encoded size.
    pub bytes: usize,
}

/// Visits the words of the command at the start of `input`, without a copy. Returns `None`, possibly after some words,
/// unless the command is complete and in canonical form.
#[inline]
pub fn peek_command<'a>(input: &'a [u8], mut visit: impl FnMut(&'a [u8])) -> Option<PeekedCommand<'a>> {
    let mut rest = input;
    let words = short_length(&mut rest, b'*')?;
    let mut name = None;
    let mut first_argument = None;
    for position in 0..words {
        let length = short_length(&mut rest, b'$')?;
        let word = rest.split_off(..length)?;
        rest = rest.strip_prefix(b"\r\n")?;
        match position {
            0 => name = Some(word),
            1 => first_argument = Some(word),
            _ => {}
        }
        visit(word);
    }
    Some(PeekedCommand { name: name?, first_argument, words, bytes: input.len() - rest.len() })
}

/// The usual case: a few arguments in canonical form, all of which have arrived. Also returns their encoded size.
fn short_command(input: &[u8], limits: ParserLimits) -> Option<(Vec<Bytes>, usize)> {
    let (mut rest, mut bytes, mut words) = (input, 0, [&[][..]; SHORT_ARGUMENTS_MAX]);
    let count = short_length(&mut rest, b'*').filter(|count| (1..=limits.arguments_max).contains(count))?;
    for word in words.get_mut(..count)? {
        let length = short_length(&mut rest, b'$')?;
        *word = rest.split_off(..length)?;
        rest = rest.strip_prefix(b"\r\n")?;
        bytes += memory(length);
    }
    (bytes <= limits.bytes_max)
        .then(|| (words[..count].iter().map(|word| copy(word)).collect(), input.len() - rest.len()))
}

#[inline(always)]
fn short_length(input: &mut &[u8], marker: u8) -> Option<usize> {
    let (mut rest, mut length) = (input.strip_prefix(&[marker])?, 0);
    for _ in 0..SHORT_DIGITS_MAX {
        let digit = rest.split_off_first().filter(|byte| byte.is_ascii_digit())?;
        length = 10 * length + usize::from(digit - b'0');
        if let Some(rest) = rest.strip_prefix(b"\r\n") {
            *input = rest;
            return Some(length);
        }
    }
    None
}

/// The memory of an argument of this length.
fn memory(length: usize) -> usize {
    length.max(ALLOCATION_BYTES_MIN).saturating_add(size_of::<Bytes>())
}

fn copy(argument: &[u8]) -> Bytes {
    blob::compact(argument.len(), |room| room.copy_from_slice(argument))
}

/// Takes a length line, such as `$3\r\n`. Returns `None` if it is invalid and `Some(None)` if it is incomplete.
fn length(input: &mut BytesMut) -> Option<Option<i64>> {
    let Some(end) = input.iter().take(LENGTH_BYTES_MAX).position(|byte| *byte == b'\n') else {
        return (input.len() < LENGTH_BYTES_MAX).then_some(None);
    };
    let length = str::from_utf8(input[1..end].trim_ascii_end()).ok()?.parse().ok()?;
    input.advance(end + 1);
    Some(Some(length))
}

/// Takes an inline command, if it is complete.
fn line(input: &mut BytesMut) -> Result<Option<BytesMut>, ProtocolError> {
    match input.iter().take(INLINE_BYTES_MAX).position(|byte| *byte == b'\n') {
        Some(end) => Ok(Some(input.split_to(end + 1))),
        None if input.len() >= INLINE_BYTES_MAX => Err(ProtocolError::Inline),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMITS: ParserLimits = ParserLimits { arguments_max: 8, bytes_max: 1000, explanation: "" };

    fn parse_all(stream: &[u8], step: usize) -> Result<Vec<Vec<Vec<u8>>>, ProtocolError> {
        let (mut parser, mut input, mut commands) = (Parser::default(), BytesMut::new(), vec![]);
        for chunk in stream.chunks(step.max(1)) {
            input.extend_from_slice(chunk);
            while let Some(command) = parser.next(&mut input, LIMITS)? {
                assert!(!command.is_empty());
                commands.push(command.iter().map(|argument| argument.to_vec()).collect());
            }
        }
        Ok(commands)
    }

    fn encode(commands: &[Vec<Vec<u8>>]) -> Vec<u8> {
        let argument = |argument: &Vec<u8>| [format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat();
        let command = |command: &Vec<Vec<u8>>| {
            [format!("*{}\r\n", command.len()).into_bytes(), command.iter().flat_map(argument).collect()].concat()
        };
        commands.iter().flat_map(command).collect()
    }

    fn commands() -> impl Strategy<Value = Vec<Vec<Vec<u8>>>> {
        let argument = proptest::collection::vec(any::<u8>(), 0..40);
        proptest::collection::vec(proptest::collection::vec(argument, 1..8), 0..6)
    }

    proptest! {
        #[test]
        fn any_chunking_gives_the_same_commands(sent in commands(), step in 1usize..100) {
            prop_assert_eq!(parse_all(&encode(&sent), step), Ok(sent));
        }

        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300), step in 1usize..50) {
            let _ = parse_all(&bytes, step);
        }

        /// Closer to the protocol than noise is.
        #[test]
        fn nearly_right_never_panics(bytes in "([*$][-0-9]{0,3}\r?\n?|[a-z\"' ]{0,5}\r?\n?){0,20}", step in 1usize..50) {
            let _ = parse_all(bytes.as_bytes(), step);
        }
    }

    #[test]
    fn what_is_typed_is_a_command_too() {
        let ping = vec![b"PING".to_vec()];
        let get = vec![b"get".to_vec(), b"a b".to_vec()];
        assert_eq!(
            parse_all(b"PING\r\n\r\n\nget 'a b'\n*0\r\n*-1\r\n*1\r\n$4\r\nPING\r\n", 3),
            Ok(vec![ping.clone(), get, ping])
        );
    }

    #[test]
    fn what_is_too_large_is_refused_before_it_arrives() {
        let long = [b'x'; INLINE_BYTES_MAX];
        let cases: [(&[u8], ProtocolError); 10] = [
            (b"*9\r\n", ProtocolError::TooManyArguments("")),
            (b"*x\r\n", ProtocolError::Count),
            (b"*99999999999999999999\r\n", ProtocolError::Count),
            (b"*0000000000000000000000000000000000000000000", ProtocolError::Count),
            (b"*1\r\n$1001\r\n", ProtocolError::TooManyBytes("")),
            (b"*2\r\n$600\r\n", ProtocolError::TooManyBytes("")),
            (b"*1\r\n$-1\r\n", ProtocolError::Length),
            (b"*1\r\nPING\r\n", ProtocolError::NoBulk(b'P')),
            (b"get 'a\r\n", ProtocolError::Quotes),
            (&long, ProtocolError::Inline),
        ];
        for (stream, error) in cases {
            let stream = match error {
                // The second argument is the one too many.
                ProtocolError::TooManyBytes(_) if stream.starts_with(b"*2") => {
                    [stream, &[b'x'; 602], b"$600\r\n"].concat()
                }
                _ => stream.to_vec(),
            };
            assert_eq!(
                parse_all(&stream, stream.len()),
                Err(error),
                "{}",
                stream[..20.min(stream.len())].escape_ascii()
            );
        }
    }
}
