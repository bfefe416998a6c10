//! The weight and encoding of the answers in a client connection's outbox.

use bytes::BytesMut;
use kv_core::request::Answer;
use kv_wire::batch::write_answer;
use kv_wire::envelope::{Envelope, ResponseEnvelope};
use kv_wire::message::ToClient;

use super::Weigh;

const OVERHEAD: usize = 64;

impl Weigh for ResponseEnvelope {
    fn write_directly(&self, out: &mut BytesMut) -> bool {
        matches!(self, Envelope::Released(answer) if write_answer(answer, out))
    }

    #[inline]
    fn weight(&self) -> usize {
        match self {
            Envelope::Released(message) => message.weight(),
            Envelope::Extension { body, .. } => OVERHEAD + body.as_ref().map_or(0, |response| response.weight()),
        }
    }
}

impl Weigh for ToClient {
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
                _ => 0,
            }
    }
}
