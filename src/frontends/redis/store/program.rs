//! The wire format of programs: commands and scripts that run atomically on a key's primary.
//!
//! Nodes of different releases exchange programs in both directions, so variant names and field order must not change.
//! The result of a program is a list of replies.

use bytes::Bytes;
use kv_core::allowance::BYTES_PER_WORK_UNIT;
use kv_core::msgpack;
use kv_core::request::{Change, Failure};
use kv_resp::{Protocol, Reply};
use serde::{Deserialize, Serialize};

use super::client::unexpected_answer;
use super::script_inputs::ScriptInputs;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Program {
    /// Atomic commands, without the key. Each is its name and the arguments after the key. A command over several keys
    /// has all its arguments, and each key among them refers to the program's key.
    Commands(Vec<Vec<Bytes>>),
    /// Commands and scripts.
    Steps { key: Bytes, mode: ProgramMode, steps: Vec<WireStep> },
    /// Like `Steps`, if all of them only read or can be merged. `collection::program_kind` recognizes this variant.
    Mergeable { key: Bytes, mode: ProgramMode, steps: Vec<WireStep> },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ProgramMode {
    /// All steps run, or none.
    Atomic,
    /// The steps are independent commands. At least the first one runs, and the sender resubmits those without a reply.
    Prefix,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WireStep {
    Command(Vec<Bytes>),
    Script(ScriptCall),
    /// Since release 0.1.4.
    ScriptWithInputs(ScriptCall, Box<ScriptInputs>),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Script {
    /// Or what names it, if the call has a [digest](ScriptInputs::digest).
    pub source: Bytes,
    pub key: Option<Bytes>,
    pub arguments: Vec<Bytes>,
    pub is_read_only: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScriptCall {
    pub script: Script,
    pub protocol: Protocol,
    /// For `math.random`, so that evaluating the program again gives the same result.
    pub seed: u64,
    /// Sent only if it is set, which needs every node to know it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_bucket_full: bool,
}

impl Program {
    pub fn into_mergeable(self) -> Program {
        match self {
            Program::Steps { key, mode, steps } => Program::Mergeable { key, mode, steps },
            other => other,
        }
    }

    /// In [work units](kv_core::allowance).
    pub fn encoding_cost(&self) -> usize {
        let cost = |words: &[Bytes]| words.iter().map(|word| 4 + word.len() / BYTES_PER_WORK_UNIT).sum::<usize>();
        let step_cost = |step: &WireStep| match step {
            WireStep::Command(words) => cost(words),
            WireStep::Script(call) | WireStep::ScriptWithInputs(call, _) => cost(&call.script.arguments),
        };
        match self {
            Program::Commands(commands) => commands.iter().map(|words| cost(words)).sum(),
            Program::Steps { steps, .. } | Program::Mergeable { steps, .. } => steps.iter().map(step_cost).sum(),
        }
    }

    pub fn to_change(&self) -> Change {
        Change::Run { program: self.encode() }
    }

    pub fn encode(&self) -> Bytes {
        msgpack::encode(self).into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Program, Failure> {
        msgpack::decode(bytes).map_err(malformed)
    }
}

pub fn decode_replies(bytes: &[u8]) -> Result<Vec<Reply>, Failure> {
    msgpack::decode(bytes).map_err(|_| unexpected_answer())
}

pub fn malformed(reason: impl std::fmt::Display) -> Failure {
    Failure::Invalid(format!("malformed program: {reason}"))
}

#[cfg(test)]
mod tests {
    use kv_core::bucket::OnSiblings;
    use kv_core::key::Key;
    use kv_core::path::ProgramKind;
    use kv_core::request::{Condition, Edit, Operation};
    use kv_wire::collection::program_kind;

    use super::*;

    #[test]
    fn the_coordinator_recognizes_only_a_mergeable_program() {
        let steps = Program::Steps { key: "k".into(), mode: ProgramMode::Atomic, steps: vec![] };
        for (program, expected) in [
            (Program::Commands(vec![]), ProgramKind::Exclusive),
            (steps.clone(), ProgramKind::Exclusive),
            (steps.into_mergeable(), ProgramKind::Mergeable),
        ] {
            let change = program.to_change();
            let edit = Edit { condition: Condition::Always, change, fetch: false, on_siblings: OnSiblings::Error };
            assert_eq!(program_kind(&Operation::Edit { key: Key::bare("k"), edit }), Some(expected), "{program:?}");
        }
    }
}
