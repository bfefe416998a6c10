//! What `CLIENT LIST` knows about a connection.

use std::net::SocketAddr;

use bytes::Bytes;
pub use kv_core::access::acl::DEFAULT_USER;
use kv_core::id::NodeId;
use kv_node::clients::access::Caller;
use kv_node::runtime::env::Moment;
use kv_resp::Protocol;
use kv_wire::peer::ClientFilter;

/// Longer names are cut in a listing.
const NAME_BYTES_MAX: usize = 512;

#[derive(Clone)]
pub struct Profile {
    pub id: u64,
    pub node: NodeId,
    pub address: SocketAddr,
    pub local_address: Option<SocketAddr>,
    pub opened: Moment,
    pub user: Option<String>,
    /// `None` if the next command logs the connection in anonymously.
    pub caller: Option<Caller>,
    pub name: Bytes,
    /// Its name and version.
    pub library: [Bytes; 2],
    pub database: u32,
    pub protocol: Protocol,
    /// Channels, patterns and shard channels.
    pub subscriptions: [usize; 3],
    /// The length of the open transaction.
    pub queued: Option<usize>,
    pub is_monitor: bool,
    pub is_tracking: bool,
}

/// The part that changes with each command.
pub struct Progress {
    pub command: &'static str,
    /// Since the connection opened.
    pub started_us: u64,
    pub buffers: Buffers,
    pub is_blocked: bool,
}

/// What a connection held when it last waited.
pub struct Buffers {
    /// Received, and not parsed yet.
    pub input_bytes: usize,
    pub free_input_bytes: usize,
    /// The arguments of the commands in flight.
    pub command_bytes: usize,
    /// The replies that are outstanding, or wait for an earlier one.
    pub queued_replies: usize,
    pub output_bytes: usize,
}

impl Profile {
    pub fn matches(&self, filter: &ClientFilter) -> bool {
        match filter {
            ClientFilter::Ids(ids) => ids.contains(&self.id),
            ClientFilter::Except(node, id) => (self.node, self.id) != (*node, *id),
            ClientFilter::Node(node) => self.node == *node,
            ClientFilter::Address(address) => self.address == *address,
            ClientFilter::LocalAddress(address) => self.local_address == Some(*address),
            ClientFilter::User(user) => self.user.as_deref().unwrap_or(DEFAULT_USER) == user,
            ClientFilter::Owner(user) => self.user == *user,
            ClientFilter::Name(name) => self.name == name,
            ClientFilter::Subscribed(is_subscribed) => self.is_subscribed() == *is_subscribed,
            ClientFilter::AgeMin { seconds } => self.opened.elapsed().as_secs() >= *seconds,
        }
    }

    /// Some libraries reject a field that Redis lacks, and some require all the sizes. `obl` is that of a fixed
    /// output buffer, which KV does not have.
    pub fn line(&self, Progress { command, started_us, buffers, is_blocked }: Progress) -> String {
        let Buffers { input_bytes, free_input_bytes, command_bytes, queued_replies, output_bytes } = buffers;
        let total_bytes = input_bytes + free_input_bytes + command_bytes + output_bytes;
        let Profile { id, address, database, subscriptions: [channels, patterns, shards], .. } = self;
        let [name, library, version] = [&self.name, &self.library[0], &self.library[1]].map(|name| short_name(name));
        let flags = [self.is_monitor, self.is_subscribed(), self.queued.is_some(), is_blocked, self.is_tracking];
        let flags = String::from_iter("OPxbt".chars().zip(flags).filter_map(|(flag, is_set)| is_set.then_some(flag)));
        let age = self.opened.elapsed();
        format!(
            "id={id} addr={address} laddr={} name={name} age={} idle={} flags={} db={database} sub={channels} \
             psub={patterns} ssub={shards} multi={} qbuf={input_bytes} qbuf-free={free_input_bytes} \
             argv-mem={command_bytes} obl=0 oll={queued_replies} omem={output_bytes} tot-mem={total_bytes} \
             cmd={command} user={} resp={} lib-name={library} lib-ver={version}\n",
            self.local_address.map(|address| address.to_string()).unwrap_or_default(),
            age.as_secs(),
            (age.as_micros() as u64).saturating_sub(started_us) / 1_000_000,
            if flags.is_empty() { "N" } else { &flags },
            self.queued.map_or(-1, usize::cast_signed),
            self.user.as_deref().unwrap_or(DEFAULT_USER).replace(char::is_whitespace, "_"),
            self.protocol as u8,
        )
    }

    fn is_subscribed(&self) -> bool {
        self.subscriptions != [0; 3]
    }
}

/// Names are ASCII.
pub fn short_name(name: &[u8]) -> &str {
    str::from_utf8(&name[..name.len().min(NAME_BYTES_MAX)]).unwrap_or_default()
}
