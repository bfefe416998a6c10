//! Parses the command line and builds the node's configuration from it.

use std::path::{Path, PathBuf};
use std::{env, io};

use clap::builder::{BoolishValueParser, Resettable};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use kv_config::{ConfigError, Loader, Overrides, Settings, StartMode, hostname};
use kv_core::id::NodeId;
use kv_daemon::logging::LogFormat;
use kv_daemon::password::{PasswordError, PasswordFlags};
use kv_server_tools::demo::Demo;
use kv_server_tools::rescue::Rescue;
use kv_wire::servers::entries;
use tempfile::TempDir;

const KV_SET: &str = "KV_SET";

const USAGE: &str = "\
kv-server [check|health] --config FILE [OPTIONS]
       kv-server [check|health] --nodes LIST --id ID --data-dir FOLDER [OPTIONS]
       kv-server recover --config FILE [--yes]
       kv-server salvage --config FILE [--snapshot] [--yes]
       kv-server rescue DIRECTORY --to PLACE [--key-file FILE]
       kv-server ID LISTEN SERVERS [OPTIONS]
       kv-server --join HOST:PORT --listen HOST:PORT --data-dir FOLDER [OPTIONS]
       kv-server --dev [OPTIONS]
       kv-server redis [redis.conf] [--DIRECTIVE VALUE]...
       kv-server demo [--base-port PORT] [--zones ZONES [--delay DURATION]] [FOLDER]";

const EXAMPLES: &str = "\
Examples:
  kv-server redis --dir /var/lib/redis
      Run one node in place of redis-server, on port 6379.
  kv-server demo
      Run a local three-node cluster and print commands to try. Ctrl-C stops it.
  kv-server --config config/node1.toml
      Run a node from a configuration file.
  kv-server check --config config/node1.toml
      Validate the file and print a summary of the configuration.
  kv-server 1 localhost:8000 \"1|localhost:8000,2|localhost:8001,3|localhost:8002\"
      Run node 1 of 3 without a configuration file, with its data in data/node1.
  kv-server --nodes \"1|kv-0:8000,2|kv-1:8000,3|kv-2:8000\" --id-from-hostname --data-dir /var/lib/kv --tls /etc/kv
      Run node 1 on the host kv-0, node 2 on kv-1 and node 3 on kv-2, with the same command.
  kv-server --join 10.0.0.1:8000 --listen 10.0.0.4:8000 --data-dir /var/lib/kv --insecure
      Add a node to the cluster that 10.0.0.1:8000 belongs to, without a configuration file.
  kv-server recover --config config/node1.toml
      Recover from the permanent loss of a majority of voters (see kv-server recover --help).
  kv-server --dev
      Run a single development node whose data is deleted when it stops.
  kv-server --config node.toml --id 2 --listen 10.0.0.2:8000 --insecure
      Share one file between machines and override the settings that differ.

Exit codes:
  0  stopped on request, or left the cluster
  1  failed; a restart may succeed
  2  invalid arguments or configuration; a restart will fail again
130  stopped immediately by Ctrl-C during shutdown

Empty environment variables are treated as unset. RUST_LOG sets the log filter, for example \
RUST_LOG=warn,kv::node=debug. The default is info, with only warnings and errors from libraries.";

/// Run a node of a KV cluster
#[derive(Parser, Debug)]
#[command(name = "kv-server", version, override_usage = USAGE, after_help = EXAMPLES)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Option<Command>,

    /// Run without a configuration file: this node's ID, its listen address, and all nodes as ID|HOST:PORT,...
    #[arg(num_args = 3, value_names = ["ID", "LISTEN", "SERVERS"])]
    short: Vec<String>,

    /// Run a single node with its data in a temporary directory, or in --data-dir
    #[arg(long, global = true, env = "KV_DEV", value_parser = BoolishValueParser::new())]
    dev: bool,

    /// Run without a configuration file: the nodes that create the cluster, as ID|HOST:PORT,... A node with another ID
    /// joins through them, and needs --advertise
    #[arg(long, global = true, value_name = "LIST", env = "KV_NODES")]
    nodes: Option<String>,

    /// Node configuration file, such as config/node1.toml
    #[arg(long, global = true, value_name = "FILE", env = "KV_CONFIG")]
    config: Option<PathBuf>,

    /// Format of the log on standard error
    #[arg(long, global = true, value_enum, default_value_t, value_name = "FORMAT", env = "KV_LOG_FORMAT")]
    log_format: LogFormat,

    #[command(flatten)]
    overrides: Flags,

    #[command(flatten)]
    password: PasswordFlags,
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run one durable node with the options of redis-server
    #[command(override_help = kv_standalone::HELP)]
    Redis,
    /// Run a local three-node cluster and print commands to try
    Demo(Demo),
    /// Run node1.toml to node3.toml of a directory, for `make cluster`
    #[command(hide = true)]
    LocalCluster {
        folder: PathBuf,
    },
    /// Validate the configuration and print a summary
    Check,
    /// Query /health/ready of the running node; exit with 0 if it is ready, otherwise with 1
    Health {
        /// Query /health/cluster instead: whether all primaries are healthy, so that another node may be restarted
        #[arg(long)]
        cluster: bool,
    },
    /// Make this stopped node the only voter after a majority of voters is permanently lost
    #[command(long_about = RECOVER_ABOUT)]
    Recover {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Repair this stopped node's damaged journal, table index or metadata, so that the node starts again
    Salvage {
        /// The data directory was restored from a volume snapshot or another old copy
        #[arg(long)]
        snapshot: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    Rescue(Rescue),
}

const RECOVER_ABOUT: &str = "\
Make this stopped node the only voter of the coordination service.

Use this only if a majority of the voters is permanently lost, so that membership and bucket settings can no longer \
change. If the voters are only down, restart them instead.

1. Stop all surviving nodes.
2. On each of them, whether or not it votes, run `kv-server recover --config FILE` and decline at the
   prompt. Choose the node whose last entry has the highest term, and among those the highest index.
3. Run the command again on that node and confirm. It becomes the only voter of a new generation.
4. Start the recovered node. Wait until it is ready, then start the other nodes. Surviving and wiped
   nodes rejoin automatically, and former voters become voters again. Never start wiped nodes
   first: they could form a separate cluster.
5. Follow `kv-cli cluster status`, and keep clients away until all surviving nodes are up.

Changes to membership, buckets and znodes that the chosen node lacks are lost, and all coordination sessions end. The \
surviving nodes keep their keys. If one of them knows newer shards of a bucket, that bucket is held until you adopt or \
discard them.";

#[derive(Args, Debug)]
struct Flags {
    /// Node ID; overrides `id`
    #[arg(long, global = true, env = "KV_ID", value_parser = clap::value_parser!(u32).range(1..))]
    id: Option<u32>,

    /// Unless --id is set, use the number at the end of the host name plus one: the StatefulSet pod kv-0 is node 1
    #[arg(long, global = true, env = "KV_ID_FROM_HOSTNAME", value_parser = BoolishValueParser::new())]
    id_from_hostname: bool,

    /// Cluster name, if there is no configuration file [default: kv]
    #[arg(long, global = true, value_name = "NAME", env = "KV_CLUSTER_NAME")]
    cluster_name: Option<String>,

    /// Native protocol listen address; overrides `listen`. With --dev, port 0 selects a free port
    #[arg(long, global = true, value_name = "HOST:PORT", env = "KV_LISTEN")]
    listen: Option<String>,

    /// Address at which nodes and clients reach this node; overrides `advertise`
    #[arg(long, global = true, value_name = "HOST:PORT", env = "KV_ADVERTISE")]
    advertise: Option<String>,

    /// HTTP listen address; overrides `http.listen` [default: disabled]
    #[arg(long, global = true, value_name = "HOST:PORT", env = "KV_HTTP")]
    http: Option<String>,

    /// Redis protocol listen address; overrides `resp.listen` [default: disabled]
    #[arg(long, global = true, value_name = "HOST:PORT", env = "KV_RESP")]
    resp: Option<String>,

    /// Redis address that Sentinel and Cluster clients are sent to; overrides `resp.advertise`
    #[arg(long, global = true, value_name = "HOST:PORT", env = "KV_RESP_ADVERTISE")]
    resp_advertise: Option<String>,

    /// Data directory; overrides `data_dir`
    #[arg(long, global = true, value_name = "FOLDER", env = "KV_DATA_DIR")]
    data_dir: Option<PathBuf>,

    /// Comma-separated nodes of a running cluster to join; overrides `join`
    #[arg(long, global = true, value_name = "HOST:PORT", env = "KV_JOIN")]
    join: Vec<String>,

    /// Declare the previous data directory lost and replace it immediately, instead of waiting for it to return
    #[arg(long, global = true, env = "KV_NEW_DISK", value_parser = BoolishValueParser::new())]
    new_disk: bool,

    /// Enable TLS on all ports with this PEM file (certificate, key and trusted CAs; see kv-cli certs); overrides `tls`
    // `KV_TLS` is kv-cli's variable, and is often exported in the shell that starts a node.
    #[arg(long, global = true, value_name = "FILE", env = "KV_NODE_TLS")]
    tls: Option<PathBuf>,

    /// Present this certificate and key on the HTTP and Redis ports instead; overrides `public_tls`
    #[arg(long, global = true, value_name = "FILE", env = "KV_PUBLIC_TLS")]
    public_tls: Option<String>,

    /// Accept unencrypted and unauthenticated connections, even from other machines
    #[arg(long, global = true, env = "KV_INSECURE", value_parser = BoolishValueParser::new())]
    insecure: bool,

    /// Set any configuration key, as in storage.cache_bytes=1073741824; may be repeated. Keys of the cluster file apply
    /// only without one [env: KV_SET, with one KEY=VALUE per line]
    #[arg(long, global = true, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl Flags {
    fn loader(self) -> Loader {
        let Flags { listen, http, resp, data_dir, new_disk, tls, insecure, .. } = self;
        let id = self.id.or_else(|| self.id_from_hostname.then(id_from_hostname)).map(NodeId);
        let join = self.join.iter().flat_map(|seeds| entries(seeds)).map(String::from).collect();
        let mut loader = Loader::new(&Overrides { id, listen, http, resp, data_dir, tls, insecure, new_disk, join });
        // clap would ignore the variable as soon as the flag is given, but the two should add up.
        let variable = env::var(KV_SET).unwrap_or_default();
        let lines = self.set.iter().flat_map(|setting| setting.lines());
        let settings = variable.lines().map(|line| (line, KV_SET)).chain(lines.map(|line| (line, "--set")));
        for (line, origin) in settings.filter(|(line, _)| !line.trim().is_empty()) {
            let Some((key, value)) = line.split_once('=') else {
                usage(ErrorKind::InvalidValue, &format!("{origin}: expected KEY=VALUE, found '{line}'"))
            };
            loader.set(key.trim(), value.trim(), origin);
        }
        for (key, value, origin) in [
            ("name", self.cluster_name, "--cluster-name (KV_CLUSTER_NAME)"),
            ("advertise", self.advertise, "--advertise (KV_ADVERTISE)"),
            ("resp.advertise", self.resp_advertise, "--resp-advertise (KV_RESP_ADVERTISE)"),
            ("public_tls", self.public_tls, "--public-tls (KV_PUBLIC_TLS)"),
        ] {
            value.into_iter().for_each(|value| loader.set_text(key, &value, origin));
        }
        loader
    }
}

/// A StatefulSet's ordinals start at 0, and node IDs at 1.
fn id_from_hostname() -> u32 {
    let name = env::var("HOSTNAME").ok().filter(|name| !name.is_empty());
    let name = name.or_else(hostname).unwrap_or_default();
    let ordinal = name.trim().split('.').next().and_then(|host| host.rsplit_once('-')?.1.parse::<u32>().ok());
    ordinal.and_then(|ordinal| ordinal.checked_add(1)).unwrap_or_else(|| {
        let message = format!("--id-from-hostname: '{}' does not end in -NUMBER, as kv-0 does; use --id", name.trim());
        usage(ErrorKind::InvalidValue, &message)
    })
}

pub struct Start {
    pub settings: Settings,
    pub log_format: LogFormat,
    pub password: PasswordFlags,
    /// The temporary data directory of a `--dev` node, deleted on drop.
    pub scratch: Option<TempDir>,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Password(#[from] PasswordError),
    #[error("cannot create a temporary directory: {0}; specify one with --data-dir")]
    Scratch(#[source] io::Error),
}

impl Arguments {
    /// Parses the process's arguments. Exits on a usage error, `--help` or `--version`.
    pub fn from_process() -> Arguments {
        let matches = hide_node_options(Arguments::command().mut_args(without_empty)).get_matches();
        reject_conflicts(&matches);
        reject_ignored_options(&matches);
        let mut arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        // A start mode on the command line takes precedence over one in the environment.
        if is_given(&matches, "nodes") {
            arguments.config = None;
        } else if is_given(&matches, "join") {
            arguments.nodes = None;
        }
        let has_other_mode =
            arguments.config.is_some() || arguments.nodes.is_some() || !arguments.overrides.join.is_empty();
        arguments.dev &= is_given(&matches, "dev") || !has_other_mode;
        arguments
    }

    pub fn start(self) -> Result<Start, StartError> {
        let (joins, has_data_dir) = (!self.overrides.join.is_empty(), self.overrides.data_dir.is_some());
        let mut loader = self.overrides.loader();
        self.password.set_given(&mut loader)?;
        let mut scratch = None;
        let mut settings = match (&self.short[..], self.dev, &self.config, &self.nodes) {
            ([id, listen, servers], ..) => loader.load(StartMode::ShortForm { id: short_id(id), listen, servers }),
            // The container image passes --dev by default. Each member would become a separate, insecure cluster.
            (_, true, _, Some(_)) => usage(
                ErrorKind::ArgumentConflict,
                "--dev runs a single node, but KV_NODES is set; unset it, or pass --nodes instead of --dev",
            ),
            (_, true, ..) if has_data_dir => loader.load(StartMode::Dev(Path::new(""))),
            (_, true, ..) => {
                let directory = tempfile::Builder::new().prefix("kv-dev-").tempdir().map_err(StartError::Scratch)?;
                loader.load(StartMode::Dev(&scratch.insert(directory).path().join("data")))
            }
            (_, _, Some(file), _) => loader.load(StartMode::File(file)),
            (.., Some(nodes)) => loader.load(StartMode::Nodes(nodes)),
            _ if joins => loader.load(StartMode::Join),
            _ => usage(
                ErrorKind::MissingRequiredArgument,
                "no configuration given: use --config FILE, --nodes LIST, ID LISTEN SERVERS, --join HOST:PORT or --dev",
            ),
        }?;
        // A temporary node is a new cluster at each start.
        if scratch.is_some() {
            settings.cluster.coordination.is_address_new = true;
        }
        Ok(Start { settings, log_format: self.log_format, password: self.password, scratch })
    }

    /// The node's HTTP address. `--http` alone is enough, and otherwise the configuration has it.
    pub fn http_listen(self) -> Result<String, String> {
        let listen = match self.overrides.http.clone() {
            Some(listen) => Some(listen).filter(|listen| listen != "none"),
            None => self.start().map_err(|error| error.to_string())?.settings.node.http.listen.clone(),
        };
        listen.ok_or_else(|| "the node has no HTTP port to query; set http.listen (--http)".into())
    }
}

fn short_id(id: &str) -> NodeId {
    match id.parse() {
        Ok(id) if id > 0 => NodeId(id),
        _ => usage(
            ErrorKind::InvalidValue,
            &format!("invalid node ID '{id}' in ID LISTEN SERVERS: expected a positive integer"),
        ),
    }
}

fn is_given(matches: &ArgMatches, name: &str) -> bool {
    matches.value_source(name) == Some(ValueSource::CommandLine)
}

/// `demo` and `rescue` refuse the global node options. clap does not propagate a global option into a subcommand that
/// already defines it, so hidden copies keep them out of the help.
fn hide_node_options(command: clap::Command) -> clap::Command {
    let hidden: Vec<Arg> =
        command.get_arguments().filter(|arg| arg.is_global_set()).map(|arg| arg.clone().hide(true)).collect();
    command.mut_subcommand("demo", |demo| demo.args(&hidden)).mut_subcommand("rescue", |rescue| rescue.args(&hidden))
}

/// These commands use no configuration, or write that of their nodes themselves.
fn reject_ignored_options(matches: &ArgMatches) {
    let (command, advice) = match matches.subcommand_name() {
        Some(name @ "demo") => (name, "`kv-server demo FOLDER` keeps its data and its configuration files there"),
        Some(name @ "redis") => (name, "see `kv-server redis --help`"),
        Some(name @ "rescue") => (name, "it needs only the data directory"),
        _ => return,
    };
    if let Some(option) =
        Arguments::command().get_arguments().find(|option| is_given(matches, option.get_id().as_str()))
    {
        let name = option.get_long().map_or("ID LISTEN SERVERS".into(), |name| format!("--{name}"));
        usage(ErrorKind::ArgumentConflict, &format!("{name} has no effect on `kv-server {command}`; {advice}"));
    }
}

/// Rejects conflicting start modes on the command line. Environment variables never conflict, so `--dev` works in a
/// shell that has `KV_CONFIG` set.
fn reject_conflicts(matches: &ArgMatches) {
    let given = |name: &str| is_given(matches, name);
    let modes = [
        ("short", "ID LISTEN SERVERS"),
        ("dev", "--dev"),
        ("config", "--config"),
        ("nodes", "--nodes"),
        ("join", "--join"),
    ];
    let asked: Vec<&str> = modes.iter().filter(|(name, _)| given(name)).map(|(_, shown)| *shown).collect();
    // `--join` can supply the seed nodes for a configuration file.
    if let [first, second, ..] = asked[..]
        && (first, second) != ("--config", "--join")
    {
        usage(ErrorKind::ArgumentConflict, &format!("{first} and {second} cannot be used together"));
    }
    for (name, shown) in [("id", "--id"), ("listen", "--listen"), ("id_from_hostname", "--id-from-hostname")] {
        if given("short") && given(name) {
            usage(ErrorKind::ArgumentConflict, &format!("{shown} cannot be used with ID LISTEN SERVERS"));
        }
    }
}

/// Treats an empty environment variable as unset. Compose files and systemd units often define empty variables.
fn without_empty(argument: Arg) -> Arg {
    let is_empty = argument.get_env().and_then(env::var_os).is_some_and(|value| value.is_empty());
    if is_empty { argument.env(Resettable::Reset) } else { argument }
}

fn usage(kind: ErrorKind, message: &str) -> ! {
    Arguments::command().error(kind, message).exit()
}
