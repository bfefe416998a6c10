//! The weight of the answers in a client connection's outbox.

use kv_core::request::Answer;
use kv_wire::message::ToClient;
use kv_wire::report::{BackupAnswer, Inspection};

use super::Weigh;

impl Weigh for ToClient {
    fn weight(&self) -> usize {
        const OVERHEAD: usize = 64;
        OVERHEAD
            + match self {
                ToClient::Answer { result: Ok(Answer::Read { values, .. }), .. } => {
                    values.iter().map(|value| value.weight() + OVERHEAD).sum()
                }
                ToClient::Answer { result: Ok(Answer::Edited(edited)), .. } => {
                    edited.before.as_ref().map_or(0, |value| value.len())
                }
                ToClient::Tree { result: Ok(answer), .. } => answer.weight(),
                ToClient::Listed { result: Ok(page), .. } => page.weight(),
                ToClient::Shown { result: Ok(shown), .. } => match &**shown {
                    Inspection::Backup(BackupAnswer::Page(page)) => page.weight(),
                    _ => 0,
                },
                _ => 0,
            }
    }
}
