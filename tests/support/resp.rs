//! A client of Redis's protocol, in as few lines as show what is sent and answered.

use std::{fmt, io};

use kv::wire::net::{self, Stream};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

/// An answer, as text: `OK`, `-ERR …`, `5`, `"bytes"`, `nil`, `["a", "b"]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    Status(String),
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Null,
    Array(Vec<Reply>),
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Reply::Status(word) => f.write_str(word),
            Reply::Error(message) => write!(f, "-{message}"),
            Reply::Integer(number) => write!(f, "{number}"),
            Reply::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Reply::Null => f.write_str("nil"),
            Reply::Array(replies) => {
                let replies: Vec<String> = replies.iter().map(Reply::to_string).collect();
                write!(f, "[{}]", replies.join(", "))
            }
        }
    }
}

/// A connection.
pub struct Redis(BufReader<Stream>);

impl Redis {
    pub async fn connect(address: &str) -> Redis {
        Redis::dial(address).await.unwrap_or_else(|error| panic!("{address}: {error}"))
    }

    /// Connects, if somebody is there.
    pub async fn dial(address: &str) -> io::Result<Redis> {
        net::connect(address).await.map(Redis::on)
    }

    /// On a connection that is made.
    pub fn on(stream: Stream) -> Redis {
        Redis(BufReader::new(stream))
    }

    /// Sends bytes as they are.
    pub async fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).await.unwrap();
    }

    /// Sends commands at once, and answers all their answers; `None` if the connection ended before.
    pub async fn ask_all(&mut self, commands: &[impl AsRef<str>]) -> Option<Vec<Reply>> {
        let sent: Vec<u8> = commands.iter().flat_map(|command| encode(command.as_ref())).collect();
        self.0.get_mut().write_all(&sent).await.ok()?;
        let mut replies = vec![];
        for _ in commands {
            replies.push(self.reply().await?);
        }
        Some(replies)
    }

    /// Sends a command of words between spaces, and waits for the answer.
    pub async fn ask(&mut self, command: &str) -> String {
        self.send(&encode(command)).await;
        self.reply().await.expect("an answer").to_string()
    }

    /// The next answer; `None` if the connection has ended.
    pub async fn reply(&mut self) -> Option<Reply> {
        let mut line = String::new();
        self.0.read_line(&mut line).await.ok().filter(|bytes| *bytes > 0)?;
        let (mark, rest) = line.trim_end().split_at(1);
        let number = || rest.parse::<i64>().unwrap_or_else(|_| panic!("{line:?}"));
        Some(match mark {
            "+" => Reply::Status(rest.into()),
            "-" => Reply::Error(rest.into()),
            ":" => Reply::Integer(number()),
            "_" => Reply::Null,
            "$" | "*" if number() < 0 => Reply::Null,
            "$" | "=" => {
                let mut bytes = vec![0; number() as usize + 2];
                self.0.read_exact(&mut bytes).await.ok()?;
                bytes.truncate(bytes.len() - 2);
                Reply::Bulk(bytes)
            }
            "*" | "%" => {
                let mut replies = vec![];
                for _ in 0..number() * if mark == "%" { 2 } else { 1 } {
                    replies.push(Box::pin(self.reply()).await?);
                }
                Reply::Array(replies)
            }
            _ => panic!("no answer begins so: {line:?}"),
        })
    }
}

/// A command of words between spaces or in double quotes, as clients send it.
pub fn encode(command: &str) -> Vec<u8> {
    let (mut words, mut is_quoted) = (vec![], false);
    for part in command.split('"') {
        match is_quoted {
            true => words.push(part),
            false => words.extend(part.split(' ').filter(|word| !word.is_empty())),
        }
        is_quoted = !is_quoted;
    }
    let bulk = |word: &&str| format!("${}\r\n{word}\r\n", word.len());
    format!("*{}\r\n{}", words.len(), words.iter().map(bulk).collect::<String>()).into_bytes()
}
