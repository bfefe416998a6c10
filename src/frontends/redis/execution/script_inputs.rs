//! Finds and supplies the [inputs](crate::store::script_inputs) that a script lacks.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::access::Need;
use kv_core::msgpack;
use kv_core::request::Failure;
use kv_resp::Reply;

use super::step::KeyStep;
use crate::arguments::weight;
use crate::commands::cluster;
use crate::error::{CommandError, CommandResult};
use crate::pacer::Pacer;
use crate::session::Session;
use crate::store::acl::Denial;
use crate::store::denials::DENIALS_MAX;
use crate::store::script_inputs::{Missing, Restrictions, ScriptInputs};
use crate::store::{Client, unexpected_answer};
use crate::table::{self, Access, Call, Flag, Handler, check_rules_once, introspect};

/// For the commands about the server that one request's scripts call, with their replies.
const BYTES_MAX: usize = 4 << 20;
/// An attempt can lack replies again, if the script's commands depend on earlier replies or on data that has changed.
const ATTEMPTS_MAX: usize = 64;

/// Whether a script may call this command, and the client's node answers it. It must have no effect.
pub fn is_server_command(call: &Call) -> bool {
    matches!(call.command.access, Access::Login | Access::Cluster(_)) && call.command.inherits(Flag::DescribesServer)
}

/// Answers the server commands of one run of a script, and applies its restrictions.
pub struct ServerCommands<'a> {
    /// `None` if the client's node cannot supply any.
    inputs: Option<&'a ScriptInputs>,
    missing: BTreeSet<Vec<Bytes>>,
    missing_bytes: usize,
    /// Those that the client's node has not logged yet.
    denials: BTreeSet<Denial>,
}

impl<'a> ServerCommands<'a> {
    pub fn new(inputs: Option<&'a ScriptInputs>) -> ServerCommands<'a> {
        ServerCommands { inputs, missing: BTreeSet::new(), missing_bytes: 0, denials: BTreeSet::new() }
    }

    fn restrictions(&self) -> Option<&'a Restrictions> {
        self.inputs?.restrictions.as_deref()
    }

    pub fn resolve(&self, words: &[Bytes]) -> CommandResult<Call> {
        match self.restrictions() {
            Some(restrictions) => restrictions.renames.resolve(words.to_vec()),
            None => table::resolve(words.to_vec()),
        }
    }

    pub fn check_rules(&mut self, call: &Call) -> CommandResult<()> {
        let Some(Restrictions { user, permissions: Some(permissions), recorded, .. }) = self.restrictions() else {
            return Ok(());
        };
        let Err(denial) = check_rules_once(call, permissions) else { return Ok(()) };
        let error = CommandError::other(format!("ACL failure in script: {}", denial.message(user)));
        // The limit also bounds the number of runs, because each one adds to `recorded`.
        if !recorded.contains(&denial) && recorded.len() + self.denials.len() < DENIALS_MAX {
            self.denials.insert(denial);
        }
        Err(error)
    }

    pub fn reply(&mut self, Call { command, words }: Call) -> CommandResult {
        let refusal = CommandError::other("a script can call this command once every node runs release 0.1.4 or newer");
        if let Some(reply) = self.inputs.ok_or(refusal)?.replies.get(&words) {
            return Ok(reply.clone());
        }
        if self.missing_bytes <= BYTES_MAX && self.missing.insert(words.clone()) {
            self.missing_bytes += weight(&words);
        }
        // This run is discarded. With a placeholder, one run finds all commands of a loop over channels.
        let counts = words.into_iter().skip(2).flat_map(|name| [Reply::Bulk(name), Reply::Integer(0)]);
        let placeholder = command.name.ends_with("numsub").then(|| Reply::Array(counts.collect()));
        placeholder.ok_or(CommandError::other("the reply is not known yet"))
    }

    /// After an error the run must be discarded.
    pub fn finish(self) -> Result<(), Missing> {
        // A denial after a placeholder may not recur with the real reply.
        if !self.missing.is_empty() {
            return Err(Missing::Replies(self.missing));
        }
        if self.denials.is_empty() { Ok(()) } else { Err(Missing::Denials(self.denials)) }
    }
}

/// Completes the inputs of one request, on the client's node.
#[derive(Default)]
pub struct Supplier {
    attempts: usize,
    bytes: usize,
}

impl Supplier {
    /// `missing` is from [`Missing::encode`], and `scripts` are those of the request.
    pub async fn supply<'a>(
        &mut self,
        client: &Client,
        missing: &[u8],
        mut scripts: impl Iterator<Item = &'a mut Option<Box<ScriptInputs>>>,
    ) -> Result<(), Failure> {
        let (position, missing) = msgpack::decode(missing).map_err(|_| unexpected_answer())?;
        let inputs = scripts.nth(position).and_then(Option::as_mut).ok_or_else(unexpected_answer)?;
        let commands = match missing {
            Missing::Replies(commands) => commands,
            Missing::Denials(denials) => {
                let restrictions = inputs.restrictions.as_mut().ok_or_else(unexpected_answer)?;
                for denial in denials {
                    restrictions.recorded.insert(denial.clone());
                    client.deny(denial, true);
                }
                return Ok(());
            }
            Missing::Source if inputs.sent_source == inputs.local_source => return Err(unexpected_answer()),
            Missing::Source => {
                inputs.sent_source = inputs.local_source.clone();
                return Ok(());
            }
        };
        self.attempts += 1;
        let (mut session, mut pacer) = (Session::of(client.clone()), Pacer::default());
        for words in commands {
            let reply = answer(words.clone(), &mut session).await.unwrap_or_else(Reply::from);
            self.bytes += weight(&words) + reply.weight();
            if self.attempts > ATTEMPTS_MAX || self.bytes > BYTES_MAX {
                return Err(Failure::Invalid(
                    "the script calls too many different commands about the server, such as INFO and PUBSUB; nothing \
                     was written. Call them outside of the script"
                        .into(),
                ));
            }
            pacer.pace(reply.weight()).await;
            inputs.replies.insert(words, reply);
        }
        Ok(())
    }
}

async fn answer(words: Vec<Bytes>, session: &mut Session) -> CommandResult {
    let call = Some(table::resolve(words)?).filter(is_server_command).ok_or_else(unexpected_answer)?;
    if let Access::Cluster(right) = call.command.access {
        session.caller().may(Need::All(right))?;
    }
    cluster::check_enabled(call.command.name, session)?;
    match call.command.handler {
        Handler::Stateless(function) => function(&mut call.arguments(), session.client.now_ms()),
        Handler::Session(function) => function(&mut call.arguments(), session),
        Handler::Task(function) => Ok(function(&mut call.arguments(), session)?.reply.await),
        Handler::Introspection(subcommand) => introspect(Some(subcommand), &call, session.renames()),
        Handler::Container(_) => introspect(None, &call, session.renames()),
        _ => Err(unexpected_answer().into()),
    }
}

/// Repeats `attempt` until the scripts among the steps have their inputs. Its `None` is passed on.
pub async fn with_inputs(
    client: &Client,
    steps: &[&KeyStep],
    mut attempt: impl AsyncFnMut(&[&KeyStep]) -> Result<Option<Vec<Reply>>, Failure>,
) -> Result<Option<Vec<Reply>>, Failure> {
    let (mut replies, mut completed, mut supplier) = (attempt(steps).await?, None, Supplier::default());
    while let Some([Reply::Incomplete(missing)]) = replies.as_deref() {
        let steps = completed.get_or_insert_with(|| Vec::from_iter(steps.iter().copied().cloned()));
        Box::pin(supplier.supply(client, missing, steps.iter_mut().filter_map(KeyStep::script_inputs))).await?;
        replies = attempt(&Vec::from_iter(&*steps)).await?;
    }
    Ok(replies)
}
