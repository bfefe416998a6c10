//! Combines the per-key replies of a command, which may arrive in any order.

use kv_core::collection::WRONG_TYPE;
use kv_resp::Reply;

use crate::table::Join;

/// An error for one key fails the command: an unreadable key must not look like a missing one.
pub struct Joiner {
    join: Join,
    reply: Reply,
}

impl Joiner {
    pub fn new(join: Join, parts: usize) -> Joiner {
        let reply = if join == Join::Array { Reply::Array(vec![Reply::Null; parts]) } else { Reply::Integer(0) };
        Joiner { join, reply }
    }

    pub fn add(&mut self, part: usize, reply: Reply) {
        match (self.join, &mut self.reply, reply) {
            (_, Reply::Error(_), _) => {}
            // `MGET` replies null for a key that is not a string.
            (Join::Array, _, Reply::Error(message)) if message == WRONG_TYPE => {}
            (_, joined, error @ Reply::Error(_)) => *joined = error,
            (Join::Array, Reply::Array(elements), reply) => elements[part] = reply.detach(),
            (Join::Sum, Reply::Integer(sum), Reply::Integer(number)) => *sum += number,
            (Join::CountExisting, Reply::Integer(count), Reply::Status(name)) => *count += i64::from(name != "none"),
            (_, joined, reply) => *joined = reply.detach(),
        }
    }

    pub fn has_failed(&self) -> bool {
        matches!(self.reply, Reply::Error(_))
    }

    pub fn finish(self) -> Reply {
        self.reply
    }
}
