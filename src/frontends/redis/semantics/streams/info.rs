//! `XINFO`.

use std::collections::HashSet;

use kv_core::collection::Kind::Stream;
use kv_core::collection::stream::{ALL_IDS, Consumer, Group, Idempotency};
use kv_core::collection::{Collection, End};
use kv_resp::Reply;

use super::progress::Progress;
use super::removal::trim_step;
use super::{Family, entries_reply, entry_reply, find_group, ids, or_unlimited, visible_consumers};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;

const FULL_COUNT_DEFAULT: usize = 10;
const NEVER: Reply = Reply::Integer(-1);

type Fields = Vec<(&'static str, Reply)>;

fn inspect(entry: &mut Entry, command: impl FnOnce(&Collection) -> CommandResult) -> CommandResult {
    entry.peek()?.ok_or(CommandError::other("no such key"))?;
    entry.read(Stream, command)
}

fn describe_each<T>(items: Vec<T>, describe: impl Fn(&T) -> CommandResult<Fields>) -> CommandResult {
    items.iter().map(|item| describe(item).map(Reply::map)).collect::<CommandResult<_>>().map(Reply::Array)
}

fn number(number: u64) -> Reply {
    Reply::Integer(number.cast_signed())
}

pub fn consumers(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (key, now_ms) = (entry.name(), entry.now_ms());
    inspect(entry, |stream| {
        let group = find_group(stream, key, arguments.bytes()?, Family::Administration)?;
        describe_each(visible_consumers(stream, &group)?, |consumer| {
            Ok(vec![
                ("name", Reply::Bulk(consumer.name.clone())),
                ("pending", Reply::count(stream.pending_len(&group, Some(consumer))?)),
                ("idle", number(now_ms.saturating_sub(consumer.seen_ms))),
                ("inactive", consumer.active_ms.map_or(NEVER, |at_ms| number(now_ms.saturating_sub(at_ms)))),
            ])
        })
    })
}

pub fn groups(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    inspect(entry, |stream| {
        describe_each(stream.groups()?, |group| {
            let counts = vec![
                ("name", Reply::Bulk(group.name.clone())),
                (
                    "consumers",
                    Reply::count(stream.consumers_len(group)? - usize::from(placeholder(stream, group)?.is_some())),
                ),
                ("pending", Reply::count(stream.pending_len(group, None)?)),
            ];
            Ok([counts, progress(stream, group)?].concat())
        })
    })
}

fn placeholder(stream: &Collection, group: &Group) -> CommandResult<Option<Consumer>> {
    Ok(stream.consumer(group, b"")?.filter(Consumer::is_placeholder))
}

fn progress(stream: &Collection, group: &Group) -> CommandResult<Fields> {
    Ok(vec![
        ("last-delivered-id", ids::reply(group.last_id)),
        ("entries-read", group.entries_read.map_or(Reply::Null, number)),
        ("lag", Progress::of(stream)?.lag(group).map_or(Reply::Null, number)),
    ])
}

pub fn stream(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let now_ms = entry.now_ms();
    inspect(entry, |stream| {
        let count = match (arguments.rest().len(), arguments.skip_keyword("FULL"), arguments.skip_keyword("COUNT")) {
            (0, ..) => None,
            (1, true, _) => Some(FULL_COUNT_DEFAULT),
            (3, true, true) => Some(arguments.integer()?.try_into().map_or(FULL_COUNT_DEFAULT, or_unlimited)),
            _ => return Err(arguments.subcommand_error()),
        };
        let header = stream.stream_header();
        let Idempotency { settings, messages } = stream.idempotency(now_ms)?;
        let producers: HashSet<_> = messages.iter().map(|message| &message.producer).collect();
        // KV has no radix tree. Each key of the one in Redis holds what approximate trimming removes at once.
        let steps = stream.len().div_ceil(trim_step(stream));
        let mut fields = vec![
            ("length", Reply::count(stream.len())),
            ("radix-tree-keys", Reply::count(steps)),
            ("radix-tree-nodes", Reply::count(steps + 1)),
            ("last-generated-id", ids::reply(header.last_id)),
            ("max-deleted-entry-id", ids::reply(header.max_deleted_id)),
            ("entries-added", number(header.entries_added)),
            ("recorded-first-entry-id", ids::reply(stream.entry_id(0)?.unwrap_or_default())),
            ("idmp-duration", number(settings.duration_s)),
            ("idmp-maxsize", number(settings.messages_max)),
            ("pids-tracked", Reply::count(producers.len())),
            ("iids-tracked", Reply::count(messages.len())),
            ("iids-added", number(settings.added)),
            ("iids-duplicates", number(settings.duplicates)),
        ];
        if let Some(count) = count {
            fields.push(("entries", entries_reply(stream.entries(ALL_IDS, End::Front, count)?)));
            fields.push(("groups", describe_each(stream.groups()?, |group| full_group(stream, group, count))?));
        } else {
            fields.push(("groups", Reply::count(stream.groups_len()?)));
            for (name, end) in [("first-entry", End::Front), ("last-entry", End::Back)] {
                fields.push((name, stream.entries(ALL_IDS, end, 1)?.pop().map_or(Reply::Null, entry_reply)));
            }
        }
        Ok(Reply::map(fields))
    })
}

fn full_group(stream: &Collection, group: &Group, count: usize) -> CommandResult<Fields> {
    let consumers = describe_each(visible_consumers(stream, group)?, |consumer| {
        let own = vec![
            ("name", Reply::Bulk(consumer.name.clone())),
            ("seen-time", number(consumer.seen_ms)),
            ("active-time", consumer.active_ms.map_or(NEVER, number)),
        ];
        Ok([own, pending(stream, group, Some(consumer), count)?].concat())
    })?;
    let name = vec![("name", Reply::Bulk(group.name.clone()))];
    let released = placeholder(stream, group)?.map_or(Ok(0), |holder| stream.pending_len(group, Some(&holder)))?;
    let mut pending = pending(stream, group, None, count)?;
    pending.insert(1, ("nacked-count", Reply::count(released)));
    Ok([name, progress(stream, group)?, pending, vec![("consumers", consumers)]].concat())
}

fn pending(stream: &Collection, group: &Group, owner: Option<&Consumer>, count: usize) -> CommandResult<Fields> {
    let listed = stream.pending(group, owner, ALL_IDS, End::Front, count)?.into_iter().map(|pending| {
        let head = [ids::reply(pending.id)].into_iter().chain(owner.is_none().then_some(Reply::Bulk(pending.consumer)));
        Reply::Array(head.chain([pending.delivered_ms, pending.deliveries].map(number)).collect())
    });
    Ok(vec![
        ("pel-count", Reply::count(stream.pending_len(group, owner)?)),
        ("pending", Reply::Array(listed.collect())),
    ])
}
