//! Runs a command over several keys, all of which are the same, on that key's entry.

use std::cell::RefCell;
use std::future::ready;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use crate::arguments::Arguments;
use crate::commands::multi::{Keyspace, MultiFunction};
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;
use crate::table::{self, Command, Handler};

/// Every key among the arguments refers to `entry`.
pub fn apply(function: MultiFunction, arguments: Arguments, entry: &mut Entry) -> CommandResult {
    let keyspace = OneKey(RefCell::new(entry));
    let result = function(arguments, &keyspace).now_or_never();
    result.unwrap_or_else(|| Err(CommandError::other("the command cannot run on a single key")))
}

struct OneKey<'a, 'e>(RefCell<&'a mut Entry<'e>>);

impl Keyspace for OneKey<'_, '_> {
    fn run(&self, _: &Bytes, command: &'static str, arguments: Vec<Bytes>) -> LocalBoxFuture<'_, CommandResult> {
        let Some(&Command { handler: Handler::Key(function), .. }) = table::find_step(command.as_bytes()) else {
            unreachable!("{command} is a single-key command");
        };
        if let Err(error) = self.check_time() {
            return ready(Err(error)).boxed_local();
        }
        ready(function(&mut Arguments::new(command, &arguments), &mut self.0.borrow_mut())).boxed_local()
    }

    fn now_ms(&self) -> u64 {
        self.0.borrow().now_ms()
    }
}
