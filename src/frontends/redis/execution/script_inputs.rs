//! Finds and supplies the [inputs](crate::store::script_inputs) that a script lacks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_core::access::Need;
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::glob::Pattern;
use kv_core::msgpack;
use kv_core::request::Failure;
use kv_resp::Reply;
use kv_wire::peer::TopicKind;

use super::step::KeyStep;
use crate::arguments::weight;
use crate::commands::cluster;
use crate::error::{CommandError, CommandResult};
use crate::pacer::Pacer;
use crate::session::Session;
use crate::store::acl::Denial;
use crate::store::denials::DENIALS_MAX;
use crate::store::script_inputs::{Missing, Restrictions, ScriptInputs, Subscriptions};
use crate::store::{Client, unexpected_answer};
use crate::table::{self, Access, Call, Flag, Handler, check_rules_once, introspect};

/// For the commands about the server that one request's scripts call, with their replies.
const BYTES_MAX: usize = 4 << 20;
/// An attempt can lack replies again, if the script's commands depend on earlier replies or on data that has changed.
const ATTEMPTS_MAX: usize = 64;
/// After this many attempts a script gets all subscriptions, because it may publish to another channel in each run.
const ATTEMPTS_WITH_NAMED_CHANNELS: usize = 2;
/// What a subscription adds to a request besides its name.
const SUBSCRIPTION_BYTES: usize = 16;

/// Whether a script may call this command, and the client's node answers it. It must have no effect.
pub fn is_server_command(call: &Call) -> bool {
    matches!(call.command.access, Access::Login | Access::Cluster(_)) && call.command.inherits(Flag::DescribesServer)
}

/// Answers the server commands of one run of a script, and applies its restrictions.
pub struct ServerCommands<'a> {
    /// `None` if the client's node cannot supply any.
    inputs: Option<&'a ScriptInputs>,
    subscriptions: Option<&'a Subscriptions>,
    /// The channels that `subscriptions` lacks.
    uncounted: BTreeSet<(TopicKind, Bytes)>,
    missing: BTreeSet<Vec<Bytes>>,
    missing_bytes: usize,
    /// Those that the client's node has not logged yet.
    denials: BTreeSet<Denial>,
}

impl<'a> ServerCommands<'a> {
    pub fn new(inputs: Option<&'a ScriptInputs>, subscriptions: Option<&'a Subscriptions>) -> ServerCommands<'a> {
        ServerCommands {
            inputs,
            subscriptions,
            uncounted: BTreeSet::new(),
            missing: BTreeSet::new(),
            missing_bytes: 0,
            denials: BTreeSet::new(),
        }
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
        let Some(restrictions @ Restrictions { user, recorded, .. }) = self.restrictions() else { return Ok(()) };
        let Some(denial) = denial_of(call, restrictions) else { return Ok(()) };
        let error = CommandError::other(format!("ACL failure in script: {}", denial.message(user)));
        // The limit also bounds the number of runs, because each one adds to `recorded`.
        if !recorded.contains(&denial) && recorded.len() + self.denials.len() < DENIALS_MAX {
            self.denials.insert(denial);
        }
        Err(error)
    }

    /// For `redis.acl_check_cmd`: the call if the user's rules allow it. A denial is not logged.
    pub fn allowed_call(&self, words: &[Bytes]) -> CommandResult<Option<Call>> {
        let call = self.resolve(words).map_err(|error| match error {
            CommandError::Arity(_) => CommandError::other("Wrong number of args for redis.acl_check_cmd()"),
            _ => CommandError::other("Invalid command passed to redis.acl_check_cmd()"),
        })?;
        let denial = self.restrictions().and_then(|restrictions| denial_of(&call, restrictions));
        Ok(denial.is_none().then_some(call))
    }

    pub fn reply(&mut self, Call { command, words }: Call) -> CommandResult {
        let refusal = CommandError::other("only a client's script can call this command");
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

    /// The reply of `PUBLISH`. The caller limits the size of the messages, and so that of the uncounted channels.
    pub fn count_receivers(&mut self, kind: TopicKind, channel: &Bytes) -> CommandResult {
        // An append-only file has no subscribers, and a node of release 0.1.7 cannot supply them.
        let Some(known) = self.subscriptions else { return Ok(Reply::Integer(0)) };
        let topic = (kind, channel.clone());
        let mut receivers = match known.channels.get(&topic) {
            Some(count) => *count,
            None if known.is_complete => 0,
            None => {
                // This run is discarded. With a placeholder, one run finds all channels of a loop.
                self.uncounted.insert(topic);
                return Ok(Reply::Integer(0));
            }
        };
        if kind == TopicKind::Channel {
            for (source, count) in &known.patterns {
                let pattern = Pattern::new(source);
                allowance::spend(source.len() + pattern.cost(channel) / BYTES_PER_WORK_UNIT)?;
                if pattern.matches(channel) {
                    receivers += count;
                }
            }
        }
        Ok(Reply::count(receivers as usize))
    }

    /// After an error the run must be discarded.
    pub fn finish(self) -> Result<(), Missing> {
        // A denial after a placeholder may not recur with the real reply.
        if !self.missing.is_empty() {
            return Err(Missing::Replies(self.missing));
        }
        if !self.uncounted.is_empty() {
            return Err(Missing::Subscriptions(self.uncounted));
        }
        if self.denials.is_empty() { Ok(()) } else { Err(Missing::Denials(self.denials)) }
    }
}

fn denial_of(call: &Call, restrictions: &Restrictions) -> Option<Denial> {
    check_rules_once(call, restrictions.permissions.as_ref()?, restrictions.databases.unwrap_or_default()).err()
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
        let position = if matches!(missing, Missing::Subscriptions(_)) { 0 } else { position };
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
            Missing::Subscriptions(channels) => {
                let known = inputs.subscriptions.as_mut().ok_or_else(unexpected_answer)?;
                return self.supply_subscriptions(client, channels, known).await;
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

    async fn supply_subscriptions(
        &mut self,
        client: &Client,
        channels: BTreeSet<(TopicKind, Bytes)>,
        known: &mut Subscriptions,
    ) -> Result<(), Failure> {
        self.attempts += 1;
        if self.attempts > ATTEMPTS_WITH_NAMED_CHANNELS {
            let all = look_up_subscriptions(client, None).await;
            if weight_of(&all) <= BYTES_MAX {
                *known = all;
                return Ok(());
            }
        }
        let mut named = look_up_subscriptions(client, Some(&channels)).await;
        known.channels.extend(channels.into_iter().map(|topic| (topic, 0)));
        known.channels.append(&mut named.channels);
        known.patterns = named.patterns;
        if self.attempts > ATTEMPTS_MAX || weight_of(known) > BYTES_MAX {
            return Err(Failure::Invalid(
                "there are too many channels or patterns to count the receivers of the script's messages; nothing was \
                 written. Do not use the reply of PUBLISH in the script"
                    .into(),
            ));
        }
        Ok(())
    }
}

/// All patterns, and the channels with a subscriber: those among `named`, or all.
async fn look_up_subscriptions(client: &Client, named: Option<&BTreeSet<(TopicKind, Bytes)>>) -> Subscriptions {
    let ask = |kind, names| client.node().topics(client.channel.arbiter, kind, names);
    let channels_of = async |kind: TopicKind| {
        let names = named
            .map(|named| Vec::from_iter(named.iter().filter(|(own, _)| *own == kind).map(|(_, name)| name.clone())));
        if names.as_ref().is_some_and(Vec::is_empty) {
            return BTreeMap::new();
        }
        BTreeMap::from_iter(ask(kind, names).await.into_iter().map(|(name, count)| ((kind, name), count)))
    };
    let (mut channels, mut shard_channels, patterns) =
        tokio::join!(channels_of(TopicKind::Channel), channels_of(TopicKind::Shard), ask(TopicKind::Pattern, None));
    channels.append(&mut shard_channels);
    Subscriptions { channels, is_complete: named.is_none(), patterns }
}

/// Roughly the encoded size.
pub fn weight_of(subscriptions: &Subscriptions) -> usize {
    let names = subscriptions.channels.keys().map(|(_, name)| name).chain(subscriptions.patterns.keys());
    names.map(|name| SUBSCRIPTION_BYTES + name.len()).sum()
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
