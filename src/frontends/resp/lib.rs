//! The RESP2 and RESP3 wire formats: bytes to commands, and replies to bytes. This module knows no command.

mod inline;
mod output;
mod parser;
mod reply;

pub use inline::split as split_words;
pub use output::Output;
pub use parser::{Parser, ParserLimits, PeekedCommand, ProtocolError, peek_command};
pub use reply::{Protocol, Reply};
