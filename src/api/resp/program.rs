//! Programs: several commands, or a script, that change one key as one edit.
//!
//! They travel to whoever executes the key's edits, and are run there on what the key holds, one after the other, whoever sent them. So
//! what a program saw is what it changed. Answers come back as they are; a script that fails has changed nothing.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::commands;
use super::lua;
use super::protocol::Reply;
use crate::core::blob;
use crate::core::request::{Change, Edited, Failure, Held, Setting};
use crate::mutant;

/// What is done to a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Program {
    /// Commands, each with its words but for the key. One that fails does not keep the others from being done, as in a Redis.
    Commands(Vec<Vec<Bytes>>),
    /// A script.
    Script(Script),
}

/// A script and what it is given.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Script {
    /// In Lua.
    pub source: Bytes,
    /// Its only key; `None`: it touches none.
    pub key: Option<Bytes>,
    /// What follows.
    pub arguments: Vec<Bytes>,
    /// It may not change anything.
    pub only_reads: bool,
}

impl Program {
    /// The change that it makes.
    pub fn change(&self) -> Change {
        // Nothing in it can fail to be written.
        Change::Run { program: rmp_serde::to_vec(self).unwrap_or_default().into() }
    }

    /// What it answered: one answer for each command.
    ///
    /// # Errors
    /// If nobody can read that.
    pub fn answers(edited: &Edited) -> Result<Vec<Reply>, Reply> {
        let answers = edited.before.clone().unwrap_or_default();
        blob::within(&answers, || rmp_serde::from_slice(&answers))
            .map_err(|error| Reply::Error(format!("ERR the store answered another question: {error}").into()))
    }
}

/// Runs a program.
///
/// # Errors
/// If it is none.
pub fn interpret(program: &Bytes, held: &mut Held, setting: &Setting) -> Result<Bytes, Failure> {
    let malformed = |error: &dyn std::fmt::Display| Failure::Invalid(format!("malformed program: {error}"));
    let program = blob::within(program, || rmp_serde::from_slice(program)).map_err(|error| malformed(&error))?;
    let answers = match &program {
        Program::Commands(list) => list.iter().map(|words| commands::apply(words, held, setting)).collect(),
        Program::Script(script) => vec![run(script, Some(held), setting)],
    };
    rmp_serde::to_vec(&answers).map(Bytes::from).map_err(|error| malformed(&error))
}

/// Runs a script on what its key holds, if it has one.
pub fn run(script: &Script, mut held: Option<&mut Held>, setting: &Setting) -> Reply {
    let before = held.as_deref().cloned();
    let invocation = lua::Invocation {
        source: &script.source,
        keys: script.key.as_slice(),
        arguments: &script.arguments,
        protocol: Default::default(),
        seed: setting.now_ms,
    };
    let ran = lua::execute(invocation, &mut lua::Budget::default(), &mut |words| {
        commands::call(words, script, held.as_deref_mut(), setting).unwrap_or_else(|error| error)
    });
    ran.unwrap_or_else(|error| {
        if let (Some(held), Some(before)) = (held, before)
            && !mutant!(KeepWhatFailed)
        {
            *held = before;
        }
        error
    })
}
