//! The RESP2 and RESP3 wire formats: bytes to commands, and replies to bytes. This module knows no command.

mod inline;
mod parser;
mod reply;

pub use parser::{Parser, ParserLimits, ProtocolError};
pub use reply::{Protocol, Reply};
