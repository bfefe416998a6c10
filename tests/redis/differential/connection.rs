//! A blocking client that sends binary arguments and preserves the exact RESP type of each reply.

use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use kv_test_support::wait::{SOON, patient};

/// A reply, with the type marker that it had on the wire.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Value {
    /// Everything that fits on one line, including the three kinds of null.
    Line(char, String),
    Blob(char, Vec<u8>),
    Aggregate(char, Vec<Value>),
}

impl Value {
    pub fn error(&self) -> Option<&str> {
        if let Value::Line('-', message) = self { Some(message) } else { None }
    }

    /// The content of a value that is not an aggregate.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Value::Line(_, text) => text.as_bytes(),
            Value::Blob(_, bytes) => bytes,
            Value::Aggregate(..) => &[],
        }
    }

    /// The values inside all levels of aggregates, in order.
    pub fn leaves(&self) -> Vec<&Value> {
        match self {
            Value::Aggregate(_, items) => items.iter().flat_map(Value::leaves).collect(),
            leaf => vec![leaf],
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Value::Line(marker, text) => write!(f, "{marker}{text}"),
            Value::Blob(marker, bytes) => write!(f, "{marker}\"{}\"", bytes.escape_ascii()),
            Value::Aggregate(marker, items) => {
                write!(f, "{marker}[{}]", Vec::from_iter(items.iter().map(Value::to_string)).join(", "))
            }
        }
    }
}

pub struct Connection(BufReader<TcpStream>);

impl Connection {
    pub fn open(address: &str) -> Connection {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(patient(SOON))).unwrap();
        stream.set_write_timeout(Some(patient(SOON))).unwrap();
        Connection(BufReader::new(stream))
    }

    /// Sends all commands in one write, then reads their replies.
    pub fn pipeline(&mut self, commands: &[&[Vec<u8>]]) -> io::Result<Vec<Value>> {
        self.send(commands)?;
        commands.iter().map(|_| self.read()).collect()
    }

    pub fn ask(&mut self, command: &[Vec<u8>]) -> Value {
        self.pipeline(&[command]).unwrap_or_else(|error| panic!("{error}: {}", command[0].escape_ascii())).remove(0)
    }

    pub fn send(&mut self, commands: &[&[Vec<u8>]]) -> io::Result<()> {
        let mut bytes = vec![];
        for words in commands {
            write!(bytes, "*{}\r\n", words.len())?;
            for word in *words {
                write!(bytes, "${}\r\n", word.len())?;
                bytes.extend_from_slice(word);
                bytes.extend_from_slice(b"\r\n");
            }
        }
        self.0.get_mut().write_all(&bytes)
    }

    /// Follows the cursor of a scan to its end. Returns the keys or elements, or the first reply that is not a page.
    pub fn scan(&mut self, command: &[Vec<u8>]) -> io::Result<Value> {
        let (cursor_position, width) = match &command[0].to_ascii_uppercase()[..] {
            b"SCAN" => (1, 1),
            b"SSCAN" => (2, 1),
            _ => (2, 2),
        };
        let (mut command, mut entries) = (command.to_vec(), vec![]);
        loop {
            let reply = self.pipeline(&[&command])?.remove(0);
            let Value::Aggregate('*', parts) = &reply else { return Ok(reply) };
            let [Value::Blob('$', cursor), Value::Aggregate('*', page)] = &parts[..] else { return Ok(reply) };
            entries.extend(page.chunks(width).map(<[Value]>::to_vec));
            if cursor == b"0" {
                // Redis repeats entries while it resizes its table.
                entries.sort();
                entries.dedup();
                return Ok(Value::Aggregate('*', entries.concat()));
            }
            command[cursor_position].clone_from(cursor);
        }
    }

    pub fn read(&mut self) -> io::Result<Value> {
        let mut line = vec![];
        self.0.read_until(b'\n', &mut line)?;
        let [marker, text @ .., b'\r', b'\n'] = &line[..] else {
            return Err(io::Error::other(format!("incomplete reply \"{}\"", line.escape_ascii())));
        };
        let (marker, text) = (char::from(*marker), String::from_utf8_lossy(text));
        Ok(match (marker, text.parse::<usize>()) {
            ('$' | '=' | '!', Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                self.0.read_exact(&mut bytes)?;
                bytes.truncate(length);
                Value::Blob(marker, bytes)
            }
            ('*' | '~' | '%' | '>', Ok(length)) => {
                let count = if marker == '%' { 2 * length } else { length };
                Value::Aggregate(marker, (0..count).map(|_| self.read()).collect::<io::Result<_>>()?)
            }
            _ => Value::Line(marker, text.into()),
        })
    }
}
