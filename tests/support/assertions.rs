//! Assertions on text, and requests with a deadline for tests that state the expected replies.

use crate::resp::{Redis, Reply, leaves};
use crate::wait::{SOON, within};

#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

impl Redis {
    /// Sends the commands as one pipeline. Panics if the node hangs or closes the connection.
    pub async fn pipeline(&mut self, commands: &[impl AsRef<str>]) -> Vec<Reply> {
        let what = format!("replies to {:.200}", commands[0].as_ref());
        within(SOON, &what, self.ask_all(commands)).await.unwrap_or_else(|| panic!("disconnected before the {what}"))
    }

    /// Pipelines commands that are separated by `; `, and returns the last reply without its quotes.
    pub async fn last_reply(&mut self, commands: &str) -> String {
        self.pipeline(&Vec::from_iter(commands.split("; "))).await.pop().unwrap().to_string().replace('"', "")
    }

    /// The strings in the reply to a command, sorted.
    pub async fn sorted(&mut self, command: &str) -> Vec<String> {
        let mut strings = leaves(&self.pipeline(&[command]).await[0]);
        strings.sort();
        strings
    }

    /// Reads a message, or the reply to a command that was sent earlier.
    pub async fn next(&mut self) -> Reply {
        within(SOON, "a reply or message", self.reply()).await.expect("the connection is open")
    }

    /// Asserts the result of [`Redis::next`], without its quotes.
    pub async fn expect_next(&mut self, expected: &str) {
        assert_eq!(self.next().await.to_string().replace('"', ""), expected);
    }

    /// Asserts that the node closes the connection without another reply.
    pub async fn expect_closed(&mut self) {
        assert_eq!(within(SOON, "the end of the connection", self.reply()).await, None);
    }

    /// Asserts the result of [`Redis::last_reply`]. An expected error matches as a prefix.
    pub async fn expect(&mut self, commands: &str, expected: &str) {
        let reply = self.last_reply(commands).await;
        let is_error = expected.starts_with('-') && expected.parse::<i64>().is_err();
        let matches = if is_error { reply.starts_with(expected) } else { reply == expected };
        assert!(matches, "{commands:.300}\n expected: {expected:.300}\n received: {reply:.300}");
    }
}
