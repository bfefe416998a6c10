//! What a Redis client sends, for `make fuzz`: a byte that says how it arrives, then the stream.

use bytes::{Bytes, BytesMut};
use kv_core::glob::Pattern;
use kv_resp::{Parser, ParserLimits, ProtocolError};
use kv_resp::{Protocol, Reply};

use super::arguments::Arguments;

/// Small enough to be reached.
const LIMITS: ParserLimits = ParserLimits { arguments_max: 64, bytes_max: 1 << 13, explanation: "" };

/// Cuts a stream into commands, and reads the words of each as whatever a command may take them for.
pub fn check(input: &[u8]) {
    let [step, stream @ ..] = input else { return };
    let whole = split(stream, stream.len());
    assert_eq!(whole, split(stream, usize::from(*step)), "however they arrive");
    for command in whole.0 {
        // A command is an array of words, and so may an answer be.
        let mut written = BytesMut::new();
        Reply::Array(command.iter().cloned().map(Reply::Bulk).collect()).encode(Protocol::Resp2, &mut written);
        let unlimited = ParserLimits { arguments_max: usize::MAX, bytes_max: usize::MAX, ..LIMITS };
        assert_eq!(Parser::default().next(&mut written, unlimited), Ok(Some(command.clone())));
        assert!(written.is_empty());
        numbers(&command);
        command.windows(2).for_each(|pair| pattern(&pair[0], &pair[1]));
    }
}

/// The commands of a stream that arrives in pieces of `step` bytes, and what ended it.
fn split(stream: &[u8], step: usize) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
    let (mut parser, mut input, mut commands) = (Parser::default(), BytesMut::new(), vec![]);
    for piece in stream.chunks(step.max(1)) {
        input.extend_from_slice(piece);
        loop {
            match parser.next(&mut input, LIMITS) {
                Ok(None) => break,
                Ok(Some(command)) => {
                    assert!(!command.is_empty());
                    commands.push(command);
                }
                Err(error) => return (commands, Some(error)),
            }
        }
    }
    (commands, None)
}

/// Only canonical integers are accepted.
fn numbers(command: &[Bytes]) {
    let mut arguments = Arguments::new("", command);
    for word in command {
        if let Ok(number) = arguments.integer() {
            assert_eq!(number.to_string().as_bytes(), word);
        }
    }
    assert!(arguments.end().is_ok());
}

/// A match starts with the pattern's prefix, and every text matches its escaped form.
fn pattern(pattern: &[u8], text: &[u8]) {
    let pattern = Pattern::new(pattern);
    if pattern.matches(text) {
        assert!(text.starts_with(pattern.prefix()));
    }
    let literally: Vec<u8> = text.iter().flat_map(|byte| [b'\\', *byte]).collect();
    assert!(Pattern::new(&literally).matches(text) && Pattern::new(b"*").matches(text));
}

/// Commands as programs and as people write them.
pub fn seeds() -> Vec<Vec<u8>> {
    let streams: [&[u8]; 5] = [
        b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$5\r\nvalue\r\n*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n",
        b"set key \"a \\x00\\n\\\"b\\\"\" EX 10\r\nget 'it\\'s'\n\r\nPING\r\n",
        b"*4\r\n$4\r\nSCAN\r\n$1\r\n0\r\n$5\r\nMATCH\r\n$9\r\nu[a-z]?:*\r\n",
        b"*0\r\n*-1\r\n*3\r\n$6\r\nINCRBY\r\n$0\r\n\r\n$20\r\n-9223372036854775808\r\n",
        b"scan h?[^b-d]\\*o* hello*o 0\r\n*1\r\n$-1\r\n",
    ];
    streams.map(|stream| [&[7], stream].concat()).into()
}
