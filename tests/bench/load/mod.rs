//! The two load generators.
//!
//! The [`closed`] loop finds the maximum throughput, but hides queueing delay, because it slows down with the servers.
//! The [`open`] loop measures the latency that users would see.

pub mod closed;
pub mod library;
pub mod open;

use std::borrow::Cow;

use futures_util::future::LocalBoxFuture;

/// Success, or the kind of error under which a report counts the request.
pub type Reply = Result<(), Cow<'static, str>>;
pub type PendingReply<'a> = LocalBoxFuture<'a, Reply>;
