//! A minimal Redis protocol client.

use std::io;

pub use kv_checkers::reply::{Reply, leaves};
use kv_wire::net::{self, Stream};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

pub struct Redis(BufReader<Stream>);

impl Redis {
    pub async fn connect(address: &str) -> Redis {
        Redis::dial(address).await.unwrap_or_else(|error| panic!("{address}: {error}"))
    }

    pub async fn dial(address: &str) -> io::Result<Redis> {
        net::connect(address).await.map(Redis::on)
    }

    pub fn on(stream: Stream) -> Redis {
        Redis(BufReader::new(stream))
    }

    /// Sends raw bytes.
    pub async fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).await.unwrap();
    }

    /// Pipelines the commands and returns their replies, or `None` if the connection closes first.
    pub async fn ask_all(&mut self, commands: &[impl AsRef<str>]) -> Option<Vec<Reply>> {
        let sent: Vec<u8> = commands.iter().flat_map(|command| encode(command.as_ref())).collect();
        self.0.get_mut().write_all(&sent).await.ok()?;
        let mut replies = vec![];
        for _ in commands {
            replies.push(self.reply().await?);
        }
        Some(replies)
    }

    /// Sends a command of space-separated words and waits for the reply.
    pub async fn ask(&mut self, command: &str) -> String {
        self.send(&encode(command)).await;
        self.reply().await.expect("an answer").to_string()
    }

    /// The next reply, or `None` if the connection has closed.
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
            "," => Reply::Bulk(rest.into()),
            "*" | "%" | "~" | ">" => {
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

/// Encodes a command as a RESP array. Spaces separate arguments, except inside double quotes.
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
