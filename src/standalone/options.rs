//! The meaning of the directives. As in Redis, the last one of a name counts.

mod access;
pub mod memory;
mod persistence;

use std::collections::BTreeSet;
use std::env;
use std::fmt::Display;
use std::path::PathBuf;

use kv_core::access::acl::Parser;
use kv_redis::is_known_in_rules;
use kv_transactions::state::EventFilter;
use kv_wire::access::passwords_of;

use super::error::Result;
use super::fsync::RelaxedFsync;
use super::syntax::{COMMAND_LINE, Directive, choose, file_name, number};
use super::{modules, unmapped};

/// The image that replaces that of Redis sets it, because that one is built with another default.
const PROTECTED_MODE_DEFAULT: &str = "KV_PROTECTED_MODE_DEFAULT";
const SLOW_THRESHOLD_US_DEFAULT: i64 = 10_000;
/// The classes of events about the types that KV lacks, so that none of them can occur.
const FOREIGN_EVENTS: [char; 4] = ['a', 'b', 'p', 'r'];
const LOG_FILTERS: [(&str, &str); 5] =
    [("debug", ""), ("verbose", ""), ("notice", ""), ("warning", "warn,openraft=error"), ("nothing", "off")];

#[derive(Default)]
pub struct Options {
    pub bind: Vec<String>,
    /// Zero disables it.
    pub port: u16,
    pub tls: TlsOptions,
    pub unix_socket: Option<PathBuf>,
    /// Zero leaves it to the umask.
    pub unix_socket_mode: u32,
    pub is_protected: bool,
    pub password: Option<String>,

    pub dir: PathBuf,
    pub dump: PathBuf,
    pub access: access::Options,
    pub memory: memory::Options,
    pub persistence: persistence::Options,

    pub relaxed_fsync: Option<RelaxedFsync>,
    pub replicas_min: u32,
    pub events: EventFilter,
    pub slow_threshold_us: Option<i64>,
    pub slow_entries: Option<usize>,

    pub daemonizes: bool,
    pub notifies_systemd: bool,
    pub pid_file: Option<PathBuf>,
    pub log_file: Option<PathBuf>,
    /// Empty for the default.
    pub log_filter: &'static str,

    pub listen: Option<String>,
    pub http: Option<String>,
    pub join: Vec<String>,
    pub has_new_disk: bool,
    /// Keys of the node file.
    pub keys: Vec<(String, String)>,
    pub without_effect: BTreeSet<String>,
    pub module_warnings: Vec<String>,
}

#[derive(Default)]
pub struct TlsOptions {
    /// Zero disables it.
    pub port: u16,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
    pub ca_directory: Option<PathBuf>,
    /// `None` if clients are not even asked for one.
    pub requires_certificate: Option<bool>,
    pub allows_tls12: bool,
    /// Whether this port rather than the plain one is the node's [address](super::listeners::Listeners::address).
    pub is_advertised: bool,
    /// Whether all Sentinel clients are sent to this port.
    pub is_master: bool,
}

impl Options {
    /// Reports all invalid directives together. No message repeats a value, which may be a password.
    pub fn of(directives: &[Directive]) -> Result<Options> {
        let mut options = Options {
            bind: vec!["*".into(), "-::*".into()],
            port: 6379,
            tls: TlsOptions { requires_certificate: Some(true), allows_tls12: true, ..TlsOptions::default() },
            is_protected: !env::var(PROTECTED_MODE_DEFAULT).is_ok_and(|default| default == "no"),
            dir: ".".into(),
            dump: "dump.rdb".into(),
            ..Options::default()
        };
        let mut problems = vec![];
        let mut general = vec![];
        for directive in directives {
            match options.offer(directive) {
                Ok(true) => {}
                Ok(false) => general.push(directive),
                Err(reason) => problems.push(format!("{}: {reason}", directive.label())),
            }
        }
        let directives = general;
        let mut in_effect = Vec::from_iter(directives.iter().enumerate().filter_map(|(index, directive)| {
            let adds_up = ["kv-set", "loadmodule"].contains(&&*directive.name);
            (adds_up || directives[index + 1..].iter().all(|later| later.name != directive.name)).then_some(*directive)
        }));
        // The default user's password takes precedence over `requirepass`.
        in_effect.sort_by_key(|directive| directive.name == "user");
        for directive in in_effect {
            let Directive { place, name, values } = directive;
            if name == "new-disk" && place == COMMAND_LINE && values.is_empty() {
                options.has_new_disk = true;
            } else if let Err(reason) = options.apply(directive) {
                problems.push(format!("{}: {reason}", directive.label()));
            }
        }
        if options.key("timing.slow_request_ms").is_none() {
            options.slow_threshold_us.get_or_insert(SLOW_THRESHOLD_US_DEFAULT);
        }
        if problems.is_empty() { Ok(options) } else { Err(problems.join("\nerror: ")) }
    }

    /// Returns whether another module has taken the directive. Those also see the ones that a later one overrides.
    fn offer(&mut self, directive: &Directive) -> Result<bool> {
        Ok(self.access.apply(directive)? || self.memory.apply(directive)? || self.persistence.apply(directive)?)
    }

    /// The value that the directives give a key of the node file.
    pub fn key(&self, name: &str) -> Option<&String> {
        self.keys.iter().rfind(|(key, _)| key == name).map(|(_, value)| value)
    }

    pub fn acl_parser(&self) -> Parser {
        self.access.settings.parser(passwords_of(self.password.as_deref()), is_known_in_rules)
    }

    /// Whether a directive asks for the Cluster or Sentinel commands.
    pub fn expects_cluster(&self) -> bool {
        const KEYS: [&str; 5] = ["advertise", "cluster_commands", "cluster_mode", "master_names", "redirects"];
        let mut keys = self.keys.iter().filter_map(|(key, _)| key.strip_prefix("resp."));
        !self.join.is_empty() || self.tls.is_advertised || keys.any(|key| KEYS.contains(&key))
    }

    fn apply(&mut self, directive: &Directive) -> Result<()> {
        let name = directive.name.as_str();
        let values = &directive.values[..];
        let one = || directive.value();
        let path = || one().map(|path| (!path.is_empty()).then(|| PathBuf::from(path)));
        let flag = || directive.flag();
        let words = || values.iter().flat_map(|value| value.split_whitespace()).map(String::from).collect();
        match name {
            "bind" | "kv-join" if values.is_empty() => return Err("expected addresses".into()),
            "bind" => self.bind = words(),
            "port" => self.port = number(one()?, 0..=u16::MAX)?,
            "unixsocket" => self.unix_socket = path()?,
            "unixsocketperm" => {
                let mode = u32::from_str_radix(one()?, 8).ok().filter(|mode| *mode <= 0o777);
                self.unix_socket_mode = mode.ok_or("expected an octal mode, such as 700")?;
            }
            "protected-mode" => self.is_protected = flag()?,
            "requirepass" => self.password = Some(one()?.to_owned()).filter(|password| !password.is_empty()),
            // `access` passes on only the lines that mean the same as `requirepass`.
            "user" => self.password = values.iter().find_map(|rule| rule.strip_prefix('>')).map(String::from),

            "tls-port" => self.tls.port = number(one()?, 0..=u16::MAX)?,
            "tls-cert-file" => self.tls.certificate = path()?,
            "tls-key-file" => self.tls.key = path()?,
            "tls-ca-cert-file" => self.tls.ca_file = path()?,
            "tls-ca-cert-dir" => self.tls.ca_directory = path()?,
            "tls-auth-clients" => {
                let choices = [("yes", Some(true)), ("optional", Some(false)), ("no", None)];
                self.tls.requires_certificate = choose(one()?, &choices)?;
            }
            "tls-cluster" => self.tls.is_advertised |= flag()?,
            "tls-replication" => {
                self.tls.is_master = flag()?;
                self.tls.is_advertised |= self.tls.is_master;
            }
            "tls-protocols" => {
                let versions = one()?.to_lowercase();
                self.tls.allows_tls12 = versions.is_empty() || versions.contains("tlsv1.2");
                if !self.tls.allows_tls12 && !versions.contains("tlsv1.3") {
                    return Err("expected TLSv1.2 or TLSv1.3 among them".into());
                }
            }

            "dir" => self.dir = path()?.filter(|dir| dir.is_dir()).ok_or("the directory does not exist")?,
            "dbfilename" => self.dump = file_name(one()?)?,
            "appendfsync" if let Some(relaxed) = one().ok().and_then(RelaxedFsync::named) => {
                self.relaxed_fsync = Some(relaxed);
            }

            "min-replicas-to-write" | "min-slaves-to-write" => self.replicas_min = number(one()?, 0..=i32::MAX as u32)?,
            "notify-keyspace-events" => {
                let letters = one()?.replace(FOREIGN_EVENTS, "");
                self.events = EventFilter::parse(letters.as_bytes()).ok_or("expected letters of Ag$lshzxeKEtmdnoc")?;
            }
            "slowlog-log-slower-than" | "commandlog-execution-slower-than" => {
                self.slow_threshold_us = Some(number(one()?, -1..=i64::MAX)?);
            }
            "slowlog-max-len" | "commandlog-slow-execution-max-len" => {
                self.slow_entries = Some(number(one()?, 0..=usize::MAX)?);
            }
            "timeout" => self.set("resp.idle_timeout_s", number(one()?, 0..=i32::MAX)?),
            "tcp-keepalive" => self.set("resp.tcp_keepalive_s", number(one()?, 0..=i16::MAX)?),
            "maxclients" => self.set("limits.connections_max", number(one()?, 1..=1_000_000)?),
            "io-threads" => self.set("arbiters", number(one()?, 1..=256)?),

            "daemonize" => self.daemonizes = flag()?,
            "supervised" => {
                self.notifies_systemd = choose(one()?, &[("no", false), ("systemd", true), ("auto", true)])?
            }
            "pidfile" => self.pid_file = path()?,
            "logfile" => self.log_file = path()?,
            "loglevel" => self.log_filter = choose(one()?, &LOG_FILTERS)?,
            // The log never has user data, so only `no` is without effect.
            "hide-user-data-from-log" if one()?.eq_ignore_ascii_case("yes") => {}

            "loadmodule" => self.module_warnings.extend(modules::check(values)?),

            "kv-http" => self.http = Some(host_and_port(one()?)?),
            "kv-listen" => self.listen = Some(one()?.into()),
            "kv-join" => self.join = words(),
            "new-disk" => return Err("pass it once, on the command line and without a value".into()),
            "set" => return Err("use --kv-set KEY VALUE, or --databases for resp.databases".into()),
            "kv-set" => self.set_any(values)?,
            _ if name.contains('=') => return Err("separate the value with a space instead of =".into()),
            _ => {
                unmapped::check(name, values)?;
                self.without_effect.insert(name.into());
            }
        }
        Ok(())
    }

    fn set(&mut self, key: &str, value: impl Display) {
        self.keys.push((key.into(), value.to_string()));
    }

    fn set_any(&mut self, values: &[String]) -> Result<()> {
        const RESERVED: &str = "id listen join data_dir tls insecure resp resp.listen resp.password resp.plaintext \
                                resp.databases storage storage.engine";
        let [key, value] = values else { return Err("expected a key and a value".into()) };
        if RESERVED.split(' ').any(|reserved| reserved == key) {
            return Err(format!("{key} follows from the other directives; to set it, use `kv-server --config`"));
        }
        self.set(key, value);
        Ok(())
    }
}

fn host_and_port(text: &str) -> Result<String> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && number(port, 1..=u16::MAX).is_ok() => Ok(text.into()),
        _ => Err("expected HOST:PORT, such as 127.0.0.1:8098".into()),
    }
}
