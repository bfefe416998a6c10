//! Steps: the unit of work on one key.

use bytes::Bytes;
use kv_core::request::Failure;
use kv_core::{allowance, containment};

use super::one_key;
use crate::arguments::{Arguments, weight};
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;
use crate::store::program::{ScriptCall, WireStep, malformed};
use crate::store::script_inputs::ScriptInputs;
use crate::table::{self, Access, Call, Command, Flag, Handler, Join};

/// The work units of each argument, which may be an element to add.
const ARGUMENT_COST: usize = 128;

#[derive(Clone)]
pub enum KeyStep {
    Command(KeyCall),
    Script(Box<ScriptCall>, Option<Box<ScriptInputs>>),
}

/// A single-key command without its key, or a command whose keys are all the same with all its arguments.
#[derive(Clone)]
pub struct KeyCall {
    pub command: &'static Command,
    pub arguments: Vec<Bytes>,
}

impl KeyCall {
    pub fn named(name: &[u8], arguments: Vec<Bytes>) -> Result<KeyCall, Failure> {
        match table::find_step(name) {
            Some(command @ Command { handler: Handler::Key(_) | Handler::Multi(_), .. }) => {
                Ok(KeyCall { command, arguments })
            }
            _ => Err(malformed(format_args!("unknown command '{}'", name.escape_ascii()))),
        }
    }

    pub fn apply(&self, entry: &mut Entry) -> CommandResult {
        containment::set_activity(self.command.name);
        let mut arguments = Arguments::new(self.command.name, &self.arguments);
        let result = match self.command.handler {
            _ if let Err(error) = allowance::spend(ARGUMENT_COST * self.arguments.len()) => Err(error.into()),
            Handler::Key(function) => function(&mut arguments, entry),
            Handler::Multi(function) => one_key::apply(function, arguments, entry),
            _ => unreachable!("no other handler becomes a step"),
        };
        if let Some(last) = self.arguments.last() {
            containment::planted_panic("plantedcommand", last);
        }
        if let Err(CommandError::Page(error)) = &result {
            entry.set_page_error(error);
        }
        result
    }
}

impl KeyStep {
    /// A script counts as this many reads against a connection's limits, because it may be slow and have a large reply.
    pub const SCRIPT_COST: usize = 4;

    pub fn from_wire(step: WireStep) -> Result<KeyStep, Failure> {
        match step {
            WireStep::Command(words) if words.is_empty() => Err(malformed("empty command")),
            WireStep::Command(mut words) => KeyCall::named(&words.remove(0), words).map(KeyStep::Command),
            WireStep::Script(call) => Ok(KeyStep::Script(Box::new(call), None)),
            WireStep::ScriptWithInputs(call, inputs) => Ok(KeyStep::Script(Box::new(call), Some(inputs))),
        }
    }

    pub fn to_wire(&self) -> WireStep {
        match self {
            KeyStep::Command(KeyCall { command, arguments }) => {
                WireStep::Command(std::iter::once(command.name.into()).chain(arguments.iter().cloned()).collect())
            }
            KeyStep::Script(call, None) => WireStep::Script(ScriptCall::clone(call)),
            KeyStep::Script(call, Some(inputs)) => WireStep::ScriptWithInputs(ScriptCall::clone(call), inputs.clone()),
        }
    }

    pub fn access(&self) -> Access {
        match self {
            KeyStep::Command(call) if call.arguments.is_empty() && call.command.has(Flag::ReadsWithoutOptions) => {
                Access::Read
            }
            KeyStep::Command(call) => call.command.access,
            KeyStep::Script(call, _) if call.script.is_read_only => Access::Read,
            KeyStep::Script(..) => Access::Update,
        }
    }

    pub fn is_read_only(&self) -> bool {
        self.access() == Access::Read
    }

    /// Whether the step only reads, or can be merged with concurrent writes.
    pub fn is_mergeable(&self) -> bool {
        match self {
            KeyStep::Command(call) if let Some(is_conditional) = call.command.is_conditional => {
                !is_conditional(&call.arguments)
            }
            KeyStep::Command(call) if call.command.has(Flag::Merges) => true,
            _ => self.is_read_only(),
        }
    }

    pub fn is_plain_set(&self) -> bool {
        matches!(self, KeyStep::Command(call) if call.command.name == "set" && call.arguments.len() == 1)
    }

    pub fn is_script(&self) -> bool {
        matches!(self, KeyStep::Script(..))
    }

    /// `None` unless the step is a script.
    pub fn script_inputs(&mut self) -> Option<&mut Option<Box<ScriptInputs>>> {
        if let KeyStep::Script(_, inputs) = self { Some(inputs) } else { None }
    }

    /// Whether the step may bring the key's value to this node.
    pub fn may_fetch_value(&self) -> bool {
        let KeyStep::Command(KeyCall { command, arguments, .. }) = self else { return true };
        let has_get_option = arguments.iter().skip(1).any(|option| option.eq_ignore_ascii_case(b"get"));
        command.access == Access::Read || command.has(Flag::ReturnsValue) || has_get_option
    }

    /// Roughly the memory that the step occupies.
    pub fn weight(&self) -> usize {
        match self {
            KeyStep::Command(call) => weight(&call.arguments),
            KeyStep::Script(call, _) => call.script.source.len() + weight(&call.script.arguments),
        }
    }
}

/// A call in terms of single-key commands.
pub enum Decomposed {
    One(Bytes, KeyCall),
    Many(Split),
    /// It has no such form.
    Other(Call),
}

/// Checks that each key of a command such as `MSET` has its value.
#[inline]
pub fn check_pairs(call: &Call) -> CommandResult<()> {
    let [first, _, stride] = call.command.key_positions.map(|position| position as usize);
    let is_complete = stride <= 1 || (call.words.len() - first).is_multiple_of(stride);
    if is_complete { Ok(()) } else { Err(CommandError::Arity(call.command.name)) }
}

pub fn decompose(mut call: Call) -> CommandResult<Decomposed> {
    let command = call.command;
    let [first, _, stride] = command.key_positions.map(|position| position as usize);
    check_pairs(&call)?;
    for flag in command.flags {
        if let Flag::SingleKeyForm(single) = flag
            && call.keys().all(|key| *key == call.words[first])
        {
            let arguments = call.words.split_off(call.words.len() + 1 - stride);
            return Ok(Decomposed::One(call.words.swap_remove(first), KeyCall::named(single.as_bytes(), arguments)?));
        }
    }
    Ok(match command.handler {
        Handler::Key(_) => {
            let key = call.words.drain(..=first).next_back().unwrap_or_default();
            Decomposed::One(key, KeyCall { command, arguments: call.words })
        }
        Handler::Multi(_) if !call.reads_any_key() => {
            let only_key = call.keys().next().filter(|first| call.keys().all(|key| key == *first)).cloned();
            match only_key {
                Some(key) => Decomposed::One(key, KeyCall { command, arguments: call.words.split_off(1) }),
                None => Decomposed::Other(call),
            }
        }
        Handler::PerKey(single, join) => {
            let template = KeyCall::named(single.as_bytes(), vec![])?;
            Decomposed::Many(Split { join, template, stride, words: call.words.into_iter().skip(first) })
        }
        _ => Decomposed::Other(call),
    })
}

/// Yields the keys of a command such as `MSET`, each with its single-key command.
pub struct Split {
    pub join: Join,
    template: KeyCall,
    /// Words per key, including the key.
    stride: usize,
    words: std::iter::Skip<std::vec::IntoIter<Bytes>>,
}

impl Iterator for Split {
    type Item = (Bytes, KeyCall);

    fn next(&mut self) -> Option<(Bytes, KeyCall)> {
        let key = self.words.next()?;
        Some((key, KeyCall { arguments: self.words.by_ref().take(self.stride - 1).collect(), ..self.template }))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let keys = self.words.len() / self.stride;
        (keys, Some(keys))
    }
}

impl ExactSizeIterator for Split {}
