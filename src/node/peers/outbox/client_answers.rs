//! The weight and encoding of the answers in a client connection's outbox.

use bytes::BytesMut;
use kv_core::request::Answer;
use kv_wire::batch::write_answer;
use kv_wire::message::ToClient;

use super::Weigh;

const OVERHEAD: usize = 64;

impl Weigh for ToClient {
    fn write_directly(&self, out: &mut BytesMut) -> bool {
        write_answer(self, out)
    }

    fn weight(&self) -> usize {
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
                ToClient::Extension { result: Ok(response), .. } => response.weight(),
                _ => 0,
            }
    }
}
