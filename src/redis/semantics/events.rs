//! The keyspace notifications of single-key commands.

use bytes::Bytes;
use kv_resp::Reply;

use super::entry::Entry;
use super::field_expiry::DELETED;

/// The letter of a class in `notify-keyspace-events`, and a name.
pub type Event = (u8, String);

/// A single-key command that has succeeded.
pub struct Executed<'a> {
    pub command: &'a str,
    /// The client's command, of which this one may be a part.
    pub whole: &'a str,
    pub arguments: &'a [Bytes],
    pub reply: &'a Reply,
    /// The key's type before the command.
    pub old_type: Option<&'static str>,
}

impl Executed<'_> {
    /// In the order in which Redis publishes them.
    pub fn events(&self, entry: &Entry) -> Vec<Event> {
        let record = entry.peek().ok().flatten();
        if !entry.is_modified() {
            return vec![];
        }
        let type_name = match record.map(|record| record.value.type_name()).or(self.old_type) {
            Some(type_name) => type_name,
            // It has created a hash whose fields had already expired.
            None if self.command == "hsetex" => {
                let events = [(b'n', "new"), (b'h', "hset"), (b'h', "hdel"), (b'g', "del")];
                return events.map(|(class, name)| (class, name.into())).into();
            }
            None => return vec![],
        };
        let class = match type_name {
            _ if self.command.starts_with("restore") => b'g',
            "string" => b'$',
            "stream" => b't',
            other => other.as_bytes()[0],
        };
        let has_option =
            |skipped, name: &[u8]| self.arguments.iter().skip(skipped).any(|word| word.eq_ignore_ascii_case(name));
        let changes_ttl = matches!(self.command, "expire" | "pexpire" | "expireat" | "pexpireat" | "persist" | "getex");
        let own = match self.command {
            _ if changes_ttl => None,
            "delex" | "getdel" | "hgetex" | "xack" | "xclaim" | "xautoclaim" | "kv.xreadgroup" => None,
            "restore" | "restore-asking" => record.map(|_| "restore"),
            "kv.restore" => record.map(|_| match self.whole {
                "sort" => "sortstore",
                "georadius" | "georadiusbymember" => "georadiusstore",
                other => other,
            }),
            "zadd" if matches!(self.reply, Reply::Double(_)) => Some("zincr"),
            "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" => match self.reply {
                Reply::Array(codes) if codes.contains(&Reply::Integer(DELETED)) => Some("hdel"),
                _ => Some("hexpire"),
            },
            other => Some(event_name(other)),
        };
        let generic = match record.map(|record| record.expires_ms) {
            None => Some("del"),
            Some(None) => changes_ttl.then_some("persist"),
            Some(Some(_)) => (changes_ttl || own == Some("set") && !has_option(1, b"keepttl")).then_some("expire"),
        };
        let events = [(class, own), (class, entry.side_event), (b'g', generic)].into_iter();
        events.filter_map(|(class, name)| Some((class, name?.replace('|', "-")))).collect()
    }
}

fn event_name(command: &str) -> &str {
    match command {
        "setnx" | "setex" | "psetex" | "getset" => "set",
        "incr" | "decr" | "decrby" => "incrby",
        "bitfield" => "setbit",
        "kv.pfmerge" => "pfadd",
        "hmset" | "hsetnx" | "hsetex" => "hset",
        "hgetdel" => "hdel",
        "lpushx" => "lpush",
        "rpushx" => "rpush",
        "geoadd" => "zadd",
        "zincrby" => "zincr",
        other => other,
    }
}
