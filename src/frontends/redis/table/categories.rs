//! The ACL categories of each command, which equal those of Redis 8.8.
//!
//! They follow from a row's group, class and flags. The lists here hold what Redis decides command by command.

use std::sync::LazyLock;

use kv_core::hash::HashMap;

use super::command::{Access, Command, Flag};
use super::definitions::GROUPS;
use super::foreign::{is_foreign_category, is_foreign_command};
use crate::store::acl::Renames;

/// Those from `json` on belong to the modules of Redis.
pub const CATEGORIES: &str = "keyspace read write set sortedset list hash string array bitmap hyperloglog geo stream \
    pubsub admin fast slow blocking dangerous connection transaction scripting json bloom search cuckoo cms topk \
    tdigest timeseries";

const FAST: &str = "append asking auth bitfield_ro bzpopmax bzpopmin dbsize decr decrby delex digest discard echo \
    exists expire expireat expiretime get getbit getdel getex getset hdel hello hexists hexpire hexpireat hexpiretime \
    hget hgetdel hgetex hincrby hincrbyfloat hlen hmget hmset hpersist hpexpire hpexpireat hpexpiretime hpttl hset \
    hsetex hsetnx hstrlen httl incr incrby incrbyfloat increx lastsave llen lolwut lpop lpush lpushx mget move multi \
    persist pexpire pexpireat pexpiretime pfadd ping pttl publish quit readonly readwrite renamenx reset role rpop \
    rpush rpushx sadd scard select setnx sismember smismember smove spop spublish srem strlen swapdb time touch ttl \
    type unlink unwatch watch xack xackdel xadd xautoclaim xcfgset xclaim xdel xdelex xidmprecord xlen xnack xsetid \
    zadd zcard zcount zincrby zlexcount zmscore zpopmax zpopmin zrank zrem zrevrank zscore";

/// They replace the categories of a command's group and class.
const EXCEPTIONS: [(&str, &str); 14] = [
    ("string read", "mget lcs kv.get"),
    ("string write", "mset msetnx msetex kv.set kv.resolve"),
    ("keyspace write", "kv.del"),
    ("keyspace read", "clusterscan"),
    ("keyspace read dangerous", "keys"),
    ("keyspace write dangerous", "flushall flushdb restore restore-asking swapdb migrate"),
    ("set sortedset list read dangerous", "sort_ro"),
    ("set sortedset list write dangerous", "sort"),
    ("scripting write", "function|delete function|flush function|load function|restore"),
    ("connection blocking", "wait waitaof"),
    ("connection", "asking readonly readwrite command kv.quorum sentinel"),
    (
        "connection admin dangerous",
        "client|kill client|list client|no-evict client|pause client|unblock client|unpause",
    ),
    ("dangerous", "info"),
    (
        "admin dangerous",
        "bgrewriteaof bgsave cluster|replicas cluster|slaves config|rewrite debug failover lastsave module|list psync \
         replconf replicaof role save shutdown slaveof sync",
    ),
];

/// A command or subcommand, as ACL rules see it.
pub struct Categorized {
    pub name: String,
    pub categories: Vec<&'static str>,
}

/// Includes the subcommand `help` of each container.
pub static CATEGORIZED: LazyLock<Vec<Categorized>> = LazyLock::new(|| {
    let mut all = vec![];
    for (group, commands) in GROUPS {
        for command in *commands {
            all.push(categorize(command.name.into(), Some(command), group));
            for subcommand in command.subcommands() {
                all.push(categorize(subcommand.name.into(), Some(subcommand), group));
            }
            if !command.subcommands().is_empty() {
                all.push(categorize(format!("{}|help", command.name), None, group));
            }
        }
    }
    all
});

/// The position in [`CATEGORIZED`].
pub fn categorized_index(name: &str) -> Option<usize> {
    static BY_NAME: LazyLock<HashMap<&str, usize>> =
        LazyLock::new(|| CATEGORIZED.iter().map(|command| command.name.as_str()).zip(0..).collect());
    BY_NAME.get(name).copied()
}

/// Without those that `rename-command` has disabled.
pub fn commands_in(category: &str, renames: &Renames) -> impl Iterator<Item = &'static str> {
    let commands = CATEGORIZED.iter().filter(move |command| command.categories.contains(&category));
    commands.map(|command| command.name.as_str()).filter(|name| !renames.disables(name))
}

/// Whether a rule may name this command, `container|subcommand` or `@category`, in lower case. `name|help` is known if
/// and only if the command has subcommands.
pub fn is_known(name: &str) -> bool {
    if let Some(category) = name.strip_prefix('@') {
        return is_among(CATEGORIES, category) || is_foreign_category(category);
    }
    // The search module has internal copies of its commands, which its shards send to each other.
    let name = if name.starts_with("_ft.") { &name[1..] } else { name };
    categorized_index(name).is_some() || is_foreign_command(name)
}

fn is_among(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

/// `command` is `None` for `help`.
fn categorize(name: String, command: Option<&Command>, group: &str) -> Categorized {
    let container = name.split('|').next().unwrap_or_default();
    let exception = EXCEPTIONS.iter().find(|(_, names)| is_among(names, &name) || is_among(names, container));
    let is_module = matches!(group, "json" | "bloom filter" | "search");
    // In Redis, only the subcommands of a container have a type and a class.
    let is_container = command.is_some_and(|command| !command.subcommands().is_empty());
    let mut found = match exception {
        Some((categories, _)) => Vec::from_iter(categories.split(' ')),
        None if is_container => vec![],
        None => [of_group(group), command.map_or(&[], |command| of_class(command, group))].concat(),
    };
    if command.is_some_and(|command| command.awaited_kind().is_some() || command.has(Flag::ReadsStreams)) {
        found.push("blocking");
    }
    if name == "pubsub|help" {
        found.clear();
    }
    if !is_module {
        found.push(if is_among(FAST, &name) { "fast" } else { "slow" });
    }
    Categorized { name, categories: CATEGORIES.split(' ').filter(|category| found.contains(category)).collect() }
}

fn of_group(group: &str) -> &'static [&'static str] {
    match group {
        "string" | "number" => &["string"],
        "bitmap" => &["bitmap"],
        "hyperloglog" => &["hyperloglog"],
        "hash" => &["hash"],
        "set" => &["set"],
        "sorted set" => &["sortedset"],
        "list" => &["list"],
        "stream" => &["stream"],
        "geo" => &["geo"],
        "json" => &["json"],
        "bloom filter" => &["bloom"],
        "search" => &["search"],
        "generic" | "several keys" | "all keys" => &["keyspace"],
        "pub/sub" => &["pubsub"],
        "transactions" => &["transaction"],
        "scripting" => &["scripting"],
        "connection" => &["connection"],
        _ => &[],
    }
}

fn of_class(command: &Command, group: &str) -> &'static [&'static str] {
    match command.access {
        // The commands within a script or a transaction are checked by themselves.
        _ if matches!(group, "scripting" | "transactions") => &[],
        Access::Login if group == "search" => &["read"],
        Access::Open | Access::Login => &[],
        Access::Cluster(_) => &["admin", "dangerous"],
        Access::Read => &["read"],
        Access::Write | Access::Update => &["write"],
    }
}

#[cfg(test)]
mod tests {
    use super::is_known;

    #[test]
    fn the_names_of_other_servers_are_known_and_typos_are_not() {
        let known = "post host: stralgo restore-asking lmovem backup|seal acl|setrole phset @pathhash vadd cf.add \
            ts.range timeseries.hello search.clusterset _ft.search _ft.cursor|read _ft.debug|dump_terms ft.config|set";
        for name in known.split(' ') {
            assert!(is_known(name), "{name}");
        }
        let typos = "flushal host _get ts.rang cf. ft.serch _ft.serch latency|lates sentinel|x backup| _ft.debug| \
            _ft.debug|a|b @pathhas @ |help";
        for name in typos.split(' ').chain([""]) {
            assert!(!is_known(name), "{name}");
        }
    }

    #[test]
    fn only_containers_have_help() {
        for name in ["client", "latency", "hotkeys", "himport", "bless", "ft.config", "_ft.cursor", "_ft.debug"] {
            assert!(is_known(&format!("{name}|help")), "{name}");
        }
        for name in ["select", "debug", "stralgo", "ts.add", "ft.search", "_ft.search", "config|get", "backup|seal"] {
            assert!(!is_known(&format!("{name}|help")), "{name}");
        }
    }
}
