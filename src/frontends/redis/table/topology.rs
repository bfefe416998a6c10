//! The commands that Sentinel and Cluster clients use to find a node.

use kv_resp::Reply;

use super::command::Class::{Login, Read};
use super::command::Handler::{self, Container, Session, Stateless, Task};
use super::command::{Command, Flag};
use crate::commands::{cluster, scan, sentinel, slot_keys};

const NO_EFFECT: Handler = Session(|_, _| Ok(Reply::OK));
const NO_REPLICAS: Handler = Session(|_, _| Ok(Reply::Array(vec![])));

pub(super) const COMMANDS: &[Command] = &[
    Command::new("sentinel", -2, Login, "", Container(SENTINEL)).flags(&[Flag::FindsNodes]),
    Command::new("cluster", -2, Login, "", Container(CLUSTER)).flags(&[Flag::FindsNodes, Flag::DescribesServer]),
    Command::new(
        "clusterscan",
        -2,
        Read,
        "cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]",
        Task(scan::cluster_scan),
    )
    .flags(&[Flag::NotInTransaction]),
    Command::new("role", 1, Login, "", Session(sentinel::role))
        .note("Every node is a master without replicas.")
        .flags(&[Flag::FindsNodes]),
    Command::new("readonly", 1, Login, "", Session(|_, session| cluster::set_reads_anywhere(session, true)))
        .note("Reads are no longer redirected.")
        .flags(&[Flag::FindsNodes]),
    Command::new("readwrite", 1, Login, "", Session(|_, session| cluster::set_reads_anywhere(session, false)))
        .flags(&[Flag::FindsNodes]),
    Command::new("asking", 1, Login, "", NO_EFFECT).note("No effect.").flags(&[Flag::FindsNodes]),
];

const SENTINEL: &[Command] = &[
    Command::new("sentinel|get-master-addr-by-name", 3, Login, "name", Task(sentinel::master_address))
        .note("Names a live node, for any master name."),
    Command::new("sentinel|master", 3, Login, "name", Task(sentinel::master)),
    Command::new("sentinel|masters", 2, Login, "", Task(sentinel::masters)).note("Lists `resp.master_names`."),
    Command::new("sentinel|sentinels", 3, Login, "name", Task(sentinel::sentinels)).note("Lists the other live nodes."),
    Command::new("sentinel|replicas", 3, Login, "name", NO_REPLICAS).note("Always empty."),
    Command::new("sentinel|slaves", 3, Login, "name", NO_REPLICAS).note("Always empty."),
    Command::new("sentinel|ckquorum", 3, Login, "name", Task(sentinel::check_quorum)),
    Command::new("sentinel|myid", 2, Login, "", Session(cluster::myid)),
];

const CLUSTER: &[Command] = &[
    Command::new("cluster|slots", 2, Login, "", Task(cluster::slots))
        .note("Names the leaders if database 0 is transactional, or else all live nodes."),
    Command::new("cluster|shards", 2, Login, "", Task(cluster::shards)),
    Command::new("cluster|nodes", 2, Login, "", Task(cluster::nodes)),
    Command::new("cluster|info", 2, Login, "", Task(cluster::info)),
    Command::new("cluster|keyslot", 3, Login, "key", Stateless(cluster::keyslot)),
    Command::new("cluster|countkeysinslot", 3, Login, "slot", Task(slot_keys::count_keys_in_slot))
        .note("Needs the time and the permission of `KEYS *`."),
    Command::new("cluster|getkeysinslot", 4, Login, "slot count", Task(slot_keys::keys_in_slot))
        .note("Needs the time and the permission of `KEYS *`."),
    Command::new(
        "cluster|slot-stats",
        -4,
        Login,
        "SLOTSRANGE first last | ORDERBY KEY-COUNT [LIMIT count] [ASC | DESC]",
        Task(slot_keys::slot_stats),
    )
    .note("Needs the time and the permission of `KEYS *`."),
    Command::new("cluster|myid", 2, Login, "", Session(cluster::myid)),
    Command::new("cluster|myshardid", 2, Login, "", Session(cluster::myshardid)),
    Command::new("cluster|replicas", 3, Login, "node-id", Task(cluster::replicas)),
    Command::new("cluster|slaves", 3, Login, "node-id", Task(cluster::replicas)),
];
