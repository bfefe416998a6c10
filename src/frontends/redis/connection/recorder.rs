//! Records a connection's commands for `INFO`, `SLOWLOG`, `MONITOR` and `kv-cli top`.
//!
//! Commands that start or end together share one clock reading. A single-key command is not copied in case it turns
//! out to be slow: its job still has the words.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kv_core::key::Key;
use kv_node::clients::access::Caller;
use kv_node::runtime::env::{Moment, now};
use kv_node::stats::workload::{SlowEntry, short_key};
use kv_resp::Reply;

use crate::error::CommandError;
use crate::session::Session;
use crate::store::Channel;
use crate::store::excerpt::{MONITOR, SLOWLOG, excerpt};
use crate::store::monitors::MonitoredCommand;
use crate::store::statistics::CommandCounters;
use crate::table::{self, Access, Call, Command, Handler};

/// Of a command with more keys, evenly spaced ones are sampled.
const SAMPLED_KEYS_MAX: usize = 64;

/// A command that has started.
#[derive(Clone)]
pub struct Trace {
    /// See [`table::position`].
    command: usize,
    started_us: u64,
    words: Option<Rc<Words>>,
}

#[derive(Clone)]
pub struct Words {
    /// At least as many as `SLOWLOG` shows.
    first: Vec<Bytes>,
    count: usize,
    key: Option<Key>,
    is_single_key: bool,
}

impl Words {
    pub fn of(call: &Call, bucket: &Bytes) -> Words {
        let first = call.words.iter().take(SLOWLOG.words).cloned().collect();
        let key = call.declared_keys().next().map(|name| Key { bucket: bucket.clone(), name: name.clone() });
        Words { first, count: call.words.len(), key, is_single_key: call.is_single_key() }
    }

    pub fn of_step(command: &str, key: &Key, arguments: &[Bytes]) -> Words {
        let mut first = Vec::from_iter(command.split('|').map(|word| Bytes::from(word.to_uppercase())));
        let count = first.len() + 1 + arguments.len();
        first.extend([&key.name].into_iter().chain(arguments).take(SLOWLOG.words).cloned());
        Words { first, count, key: Some(key.clone()), is_single_key: true }
    }
}

/// What is published about a command once it is accepted.
pub struct Observation {
    command: &'static str,
    weight: Option<u64>,
    keys: Vec<(Key, u64)>,
    monitored: Option<MonitoredCommand>,
}

pub struct Recorder {
    channel: Arc<Channel>,
    /// Identifies the connection. Its user may be outdated.
    caller: Caller,
    pub opened: Moment,
    /// Since `opened`.
    clock_us: Option<u64>,
    /// The address and the position of the last command.
    last: (usize, usize),
}

impl Recorder {
    pub fn new(session: &Session) -> Recorder {
        let (channel, caller) = (session.client.channel.clone(), session.caller().clone());
        Recorder { channel, caller, opened: now(), clock_us: None, last: (0, 0) }
    }

    /// Call this whenever the connection may have waited.
    pub fn expire_clock(&mut self) {
        self.clock_us = None;
    }

    #[inline(always)]
    pub fn start(&mut self, call: &Call, session: &Session) -> Trace {
        let command = self.position(call.command);
        let started_us = self.clock_us();
        self.channel.inbox.set_command(command, started_us);
        let has_job = matches!(call.command.handler, Handler::Key(_));
        Trace { command, started_us, words: (!has_job).then(|| Rc::new(Words::of(call, &session.client.bucket))) }
    }

    /// For all commands of a [run](super::run), which ends with `last`.
    pub fn start_run(&mut self, last: &'static Command, began: Moment) -> Trace {
        let command = self.position(last);
        let started_us = (began - self.opened).as_micros() as u64;
        self.channel.inbox.set_command(command, started_us);
        Trace { command, started_us, words: None }
    }

    #[inline(always)]
    fn position(&mut self, command: &'static Command) -> usize {
        let address = std::ptr::from_ref(command).addr();
        if self.last.0 != address {
            self.last = (address, table::position(command));
        }
        self.last.1
    }

    /// Whether [`Recorder::observe`] may return something.
    pub fn is_observed(&self) -> bool {
        self.channel.node.stats.workload.sampler.is_active() || self.channel.shared.monitors.is_active()
    }

    /// Leaves the time so far out of the command's duration.
    pub fn restart(&mut self, trace: &mut Trace) {
        self.expire_clock();
        trace.started_us = self.clock_us();
    }

    /// `None` if nobody watches.
    #[inline(always)]
    pub fn observe(&self, call: &Call, session: &Session) -> Option<Box<Observation>> {
        let Channel { node, shared, .. } = &*self.channel;
        let (weight, is_monitored) = (node.stats.workload.sampler.draw(), shared.monitors.is_active());
        (weight.is_some() || is_monitored).then(|| Observation::new(call, session, weight, is_monitored))
    }

    #[cold]
    pub fn publish(&self, Observation { command, weight, keys, monitored }: Observation) {
        let Channel { node, shared, .. } = &*self.channel;
        if let Some((weight, client)) = weight.zip(self.caller.activity().client()) {
            node.stats.workload.sampler.add(client, command, weight, keys);
        }
        if let Some(monitored) = monitored {
            shared.monitors.send(&monitored, node.config.node.limits.link_queue_bytes_max as usize);
        }
    }

    /// Counts a command that did not run, and returns its reply.
    #[cold]
    pub fn reject(&self, trace: Option<&Trace>, error: CommandError) -> Reply {
        let statistics = &self.channel.shared.statistics;
        let counters = match (trace, &error) {
            (Some(trace), _) => statistics.commands.get(trace.command),
            (None, CommandError::Arity(name)) => statistics.commands.iter().find(|command| command.name == *name),
            _ => None,
        };
        counters.inspect(|counters| _ = counters.rejected.fetch_add(1, Relaxed));
        let reply = error.into();
        error_message(&reply).inspect(|message| statistics.count_error(message));
        reply
    }

    /// `job_words` is called only for a slow command.
    #[inline(always)]
    pub fn finish(&mut self, trace: &Trace, reply: &Reply, job_words: impl FnOnce() -> Option<Words>) {
        self.count(trace, error_message(reply), job_words);
    }

    #[inline(always)]
    pub fn finish_in_run(
        &mut self,
        run: &Trace,
        command: &'static Command,
        error: Option<&[u8]>,
        words: impl FnOnce() -> Option<Words>,
    ) {
        let trace = Trace { command: self.position(command), started_us: run.started_us, words: None };
        self.count(&trace, error, words);
    }

    #[inline(always)]
    fn count(&mut self, trace: &Trace, error: Option<&[u8]>, job_words: impl FnOnce() -> Option<Words>) {
        let duration_us = self.clock_us() - trace.started_us;
        let Channel { node, shared, .. } = &*self.channel;
        let counters = &shared.statistics.commands[trace.command];
        counters.calls.fetch_add(1, Relaxed);
        counters.duration_us.fetch_add(duration_us, Relaxed);
        counters.durations.record(duration_us);
        if let Some(message) = error {
            counters.failed.fetch_add(1, Relaxed);
            shared.statistics.count_error(message);
        }
        if node.stats.workload.slow.is_slow(duration_us, &counters.peak)
            && let Some(words) = trace.words.as_deref().cloned().or_else(job_words)
        {
            self.add_slow(counters, words, duration_us);
        }
    }

    #[cold]
    fn add_slow(&self, counters: &CommandCounters, words: Words, duration_us: u64) {
        let Some(client) = self.caller.activity().client() else { return };
        let entry = SlowEntry {
            command: counters.name,
            key: words.key.map(|key| short_key(&key.bucket, &key.name)),
            words: excerpt(counters.name, &words.first, words.count, SLOWLOG),
            is_single_key: words.is_single_key,
            client,
            address: self.caller.from(),
            duration_us,
            ended: now(),
        };
        self.channel.node.stats.workload.slow.add(entry, &counters.peak);
    }

    #[inline(always)]
    fn clock_us(&mut self) -> u64 {
        *self.clock_us.get_or_insert_with(|| self.opened.elapsed().as_micros() as u64)
    }
}

impl Observation {
    #[cold]
    fn new(call: &Call, session: &Session, weight: Option<u64>, is_monitored: bool) -> Box<Observation> {
        let (command, client) = (call.command.name, &session.client);
        let sample = |weight: u64| {
            let step = call.declared_keys().count().div_ceil(SAMPLED_KEYS_MAX).max(1);
            // The position of the first sampled key varies, or a repeated command would make some of its keys hot.
            let names = call.declared_keys().skip(client.now_ms() as usize % step).step_by(step);
            names.map(|name| (short_key(&client.bucket, name), weight * step as u64)).collect()
        };
        // Like Redis, `MONITOR` leaves out administrative commands.
        let monitored = (is_monitored && !matches!(call.command.access, Access::Cluster(_))).then(|| {
            let (now_ms, database, address) = (client.now_ms(), session.database, client.caller.from());
            MonitoredCommand {
                prefix: format!("{}.{:03}000 [{database} {address}]", now_ms / 1000, now_ms % 1000),
                command,
                words: excerpt(command, &call.words, call.words.len(), MONITOR),
                only_key: call.keys().next().filter(|_| call.is_single_key()).map(|name| client.key(name.clone())),
            }
        });
        Box::new(Observation { command, weight, keys: weight.map(sample).unwrap_or_default(), monitored })
    }
}

#[inline(always)]
fn error_message(reply: &Reply) -> Option<&[u8]> {
    match reply {
        Reply::Error(message) => Some(message.as_bytes()),
        Reply::Encoded(encoded) => encoded.strip_prefix(b"-"),
        _ => None,
    }
}
