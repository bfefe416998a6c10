//! The pub/sub commands.

use kv_wire::peer::TopicKind::{Channel, Pattern, Shard};

use super::command::Class::Login;
use super::command::Handler::{self, Container, Task};
use super::command::{Command, Control, Flag};
use crate::commands::pubsub::{channels, numpat, numsub, publish};

pub(super) const COMMANDS: &[Command] = &[
    Command::new("subscribe", -2, Login, "channel [channel ...]", Handler::Control(Control::Subscribe(Channel))),
    Command::new("psubscribe", -2, Login, "pattern [pattern ...]", Handler::Control(Control::Subscribe(Pattern))),
    Command::new("ssubscribe", -2, Login, "channel [channel ...]", Handler::Control(Control::Subscribe(Shard)))
        .note("Shard channels are a separate namespace, and work on every node."),
    Command::new("unsubscribe", -1, Login, "[channel ...]", Handler::Control(Control::Unsubscribe(Channel))),
    Command::new("punsubscribe", -1, Login, "[pattern ...]", Handler::Control(Control::Unsubscribe(Pattern))),
    Command::new("sunsubscribe", -1, Login, "[channel ...]", Handler::Control(Control::Unsubscribe(Shard))),
    Command::new("publish", 3, Login, "channel message", Task(|args, session| publish(args, session, Channel)))
        .flags(&[Flag::Publishes(Channel)])
        .note("Counts the receivers on all nodes, also in a script."),
    Command::new("spublish", 3, Login, "channel message", Task(|args, session| publish(args, session, Shard)))
        .flags(&[Flag::Publishes(Shard)]),
    Command::new("pubsub", -2, Login, "", Container(PUBSUB)).flags(&[Flag::DescribesServer]),
];

const PUBSUB: &[Command] = &[
    Command::new("pubsub|channels", -2, Login, "[pattern]", Task(|args, s| channels(args, s, Channel)))
        .note("All `PUBSUB` commands cover the whole cluster."),
    Command::new("pubsub|numsub", -2, Login, "[channel ...]", Task(|args, s| numsub(args, s, Channel))),
    Command::new("pubsub|numpat", 2, Login, "", Task(numpat)),
    Command::new("pubsub|shardchannels", -2, Login, "[pattern]", Task(|args, s| channels(args, s, Shard))),
    Command::new("pubsub|shardnumsub", -2, Login, "[channel ...]", Task(|args, s| numsub(args, s, Shard))),
];
