//! The rules for sending commands to the leader of a shard.

use bytes::BytesMut;
use kv_core::request::{Failure, Kind};
use kv_core::shard::Shard;
use kv_node::runtime::env::Moment;
use kv_resp::{PeekedCommand, Protocol};
use kv_transactions::{LeaderReplies, Resend};

use super::forwarded::Forwarded;
use crate::execution::authorization::Authorizer;
use crate::execution::script_inputs::Supplier;
use crate::store::Client;
use crate::table::{self, Access, Call, Command, Flag, Gather, Handler};

/// A script that names no key may pick another one each time that it runs.
const REDIRECTS_MAX: usize = 8;

/// Whether a replica other than the leader could run the command. Only the leader remembers the cursors of `SCAN`.
pub fn is_plain_read(call: &Call) -> bool {
    call.command.access == Access::Read && call.command.gather != Some(Gather::Cursor)
}

/// Whether the plan of every call with a valid number of arguments is to forward it, in a bucket with one shard.
fn needs_no_plan(command: &Command) -> bool {
    let needs_check = |flag: &Flag| matches!(flag, Flag::Blocks(_) | Flag::ReadsStreams | Flag::MayStore | Flag::Waits);
    matches!(command.handler, Handler::Key(_) | Handler::PerKey(..) | Handler::Multi(_))
        && matches!(command.access, Access::Read | Access::Write | Access::Update)
        && command.gather.is_none()
        && !command.flags.iter().any(needs_check)
        && !command.name.contains('|')
}

/// Accepts the commands of a connection that can go from its input to the leader unchanged.
pub struct Forwarder<'a> {
    authorizer: Authorizer<'a>,
    /// The previous command, and its name as the client has sent it.
    last: Option<(&'a [u8], &'static Command)>,
}

impl<'a> Forwarder<'a> {
    pub fn new(authorizer: Authorizer<'a>) -> Forwarder<'a> {
        Forwarder { authorizer, last: None }
    }

    pub fn client(&self) -> &'a Client {
        self.authorizer.client
    }

    /// `encoded` starts with the command. `None` if the dispatcher must plan it, or refuse it and record that.
    #[inline]
    pub fn accept(&mut self, peeked: PeekedCommand<'a>, encoded: &[u8]) -> Option<&'static Command> {
        let command = match self.last {
            Some((name, command)) if name == peeked.name => command,
            _ => self.find(peeked.name)?,
        };
        self.last = Some((peeked.name, command));
        let is_accepted = command.accepts(peeked.words) && self.authorizer.allows_encoded(command, peeked, encoded);
        is_accepted.then_some(command)
    }

    fn find(&self, name: &[u8]) -> Option<&'static Command> {
        // The leader knows only the original names.
        if self.client().channel.shared.acl_settings().renames.get(name).is_some() {
            return None;
        }
        table::find(name).filter(|command| needs_no_plan(command))
    }
}

/// Whether a failure is the reply to all commands of a request that `began` then, or else only to the first.
pub fn fails_whole_request(failure: &Failure, began: Moment, client: &Client) -> bool {
    // A refusal concerns the first command, also one at its time limit. After a wait for the leader, the others would
    // each wait as long again.
    let was_slow = began.elapsed() >= client.node().config.node.timing.request_timeout();
    failure.outcome_unknown() || was_slow && !failure.is_refusal()
}

/// Sends the step that `encode` makes of `calls` again, for as long as its scripts lack inputs or need another shard.
pub async fn resubmit(
    client: &Client,
    mut shard: Shard,
    kind: Kind,
    mut replies: LeaderReplies,
    calls: &mut [(Forwarded, Protocol)],
    encode: impl Fn(&[(Forwarded, Protocol)], &mut BytesMut),
) -> Result<LeaderReplies, Failure> {
    let mut supplier = Supplier::default();
    let mut redirects = 0;
    while let Some(resend) = &replies.resend {
        match resend {
            Resend::With(missing) => {
                let scripts = calls.iter_mut().filter(|(one, _)| one.call.command.handler.runs_script());
                supplier.supply(client, missing, scripts.map(|(script, _)| &mut script.inputs)).await?;
            }
            Resend::ToSlot(slot) if redirects < REDIRECTS_MAX => {
                shard = client.shard_of_slot(*slot);
                redirects += 1;
            }
            Resend::ToSlot(_) => {
                let reason = "the script uses another hash slot in each run; nothing was written. Declare its keys";
                return Err(Failure::Invalid(reason.into()));
            }
        }
        let mut step = BytesMut::new();
        encode(calls, &mut step);
        replies = client.submit(shard, step.freeze(), kind, None).await?;
    }
    Ok(replies)
}
