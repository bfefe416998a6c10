//! A command on its way to the leader of a transactional bucket.

use bytes::{BufMut, BytesMut};
use kv_core::msgpack;
use kv_core::shard::Shard;
use kv_resp::Protocol;
use kv_transactions::state::strings::{self, Strings};

use crate::error::CommandResult;
use crate::store::group::{StepKind, put_step, put_words};
use crate::store::program::malformed;
use crate::store::script_inputs::ScriptInputs;
use crate::table::{self, Call};

/// A script without inputs is an `EVAL` or `EVAL_RO`.
#[derive(Clone)]
pub struct Forwarded {
    pub call: Call,
    pub inputs: Option<Box<ScriptInputs>>,
    /// Only the client's node uses this.
    pub shard: Shard,
}

impl From<Call> for Forwarded {
    fn from(call: Call) -> Forwarded {
        Forwarded { call, inputs: None, shard: Shard::ONLY }
    }
}

impl Forwarded {
    pub fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        let Some(inputs) = &self.inputs else { return put_words(out, StepKind::Command, protocol, &self.call.words) };
        put_step(out, StepKind::Script, protocol, |out| {
            let encoded = strings::put_with(out, |out| rmp_serde::encode::write(&mut out.writer(), inputs));
            encoded.expect("encoding to memory succeeds");
            self.call.words.iter().for_each(|word| strings::put(out, word));
        });
    }

    pub fn decode(kind: StepKind, mut strings: Strings) -> CommandResult<Forwarded> {
        let inputs = (kind == StepKind::Script).then(|| msgpack::decode(&strings.next().unwrap_or_default()));
        Ok(Forwarded {
            inputs: inputs.transpose().map_err(malformed)?,
            call: table::resolve(strings.collect())?,
            shard: Shard::ONLY,
        })
    }
}
