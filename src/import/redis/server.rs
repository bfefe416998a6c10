//! The connection to the Redis server. Nothing here prints the URL, because it may contain a password.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use redis::{
    ClientTlsConfig, Cmd, Connection, ConnectionAddr, ConnectionInfo, ErrorKind, FromRedisValue, IntoConnectionInfo,
    ProtocolVersion, RedisConnectionInfo, RedisError, TlsCertificates, Value,
};

use super::info::Info;
use crate::exit::{CliError, Exit};
use crate::options::path;

const SCHEMES: [&str; 4] = ["redis:", "rediss:", "valkey:", "valkeys:"];
/// The variable that `redis-cli` reads.
const PASSWORD: &str = "REDISCLI_AUTH";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest silence while a reply is due.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Replaces both timeouts if another server can answer the same question.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub struct TlsOptions {
    /// CA certificates that a rediss:// server is verified with [default: those of the system]
    #[arg(long, value_name = "FILE", value_parser = path())]
    redis_ca: Option<PathBuf>,
    /// Client certificate for a rediss:// server
    #[arg(long, value_name = "FILE", value_parser = path())]
    redis_cert: Option<PathBuf>,
    /// Private key of the client certificate [default: the --redis-cert file]
    #[arg(long, value_name = "FILE", value_parser = path(), requires = "redis_cert")]
    redis_key: Option<PathBuf>,
}

pub struct Server {
    client: redis::Client,
    timeout: Duration,
    connection: Connection,
    /// If set, a dropped connection is replaced as long as the same process answers, whose cursors are still valid.
    pub run_id: Option<String>,
    /// The requests that a new connection must repeat.
    unanswered: VecDeque<Vec<u8>>,
    /// Whether `ASKING` precedes each command. Change it only while no reply is outstanding.
    pub is_asking: bool,
    /// `host:port`.
    pub address: String,
    /// The selected one.
    database: u32,
}

/// A parsed URL. The primaries behind a Sentinel or in a cluster share its credentials and certificates.
#[derive(Clone)]
pub struct Endpoint {
    info: ConnectionInfo,
    certificates: Option<TlsCertificates>,
    timeout: Duration,
    pub database: Option<u32>,
}

/// Why a command has no result.
pub enum Error {
    /// The reply is an error or has an unexpected form. The connection is still usable.
    Reply(String),
    Connection(RedisError),
    /// The key's slot is migrating, and this node does not have the key.
    Ask,
    /// The server answers, but importing from it would miss keys or harm it.
    Unusable {
        reason: String,
        advice: String,
    },
}

pub fn is_url(source: &str) -> bool {
    SCHEMES.iter().any(|scheme| source.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme)))
        && source.contains(['/', '@'])
}

impl TlsOptions {
    pub fn is_set(&self) -> bool {
        self.redis_ca.is_some() || self.redis_cert.is_some()
    }

    fn certificates(&self) -> Result<TlsCertificates, CliError> {
        let read = |file: &Path| fs::read(file).map_err(|error| CliError::file(file, error));
        let client = |certificate: &Path| -> Result<_, CliError> {
            let client_key = read(self.redis_key.as_deref().unwrap_or(certificate))?;
            Ok(ClientTlsConfig { client_cert: read(certificate)?, client_key })
        };
        Ok(TlsCertificates {
            client_tls: self.redis_cert.as_deref().map(client).transpose()?,
            root_cert: self.redis_ca.as_deref().map(read).transpose()?,
        })
    }
}

impl Endpoint {
    pub fn parse(url: &str, tls: &TlsOptions) -> Result<Endpoint, CliError> {
        let invalid = |reason: &str| {
            CliError::Usage(format!(
                "invalid Redis URL: {reason}; the form is redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]"
            ))
        };
        let rest = url.split_once("://").ok_or_else(|| invalid("it lacks ://"))?.1;
        let after_host = rest.find(['/', '?', '#']).map_or("", |start| &rest[start..]);
        // Otherwise a part of the credentials would be taken for the host.
        if after_host.contains('@') {
            return Err(invalid("/, ? and # in a password must be written as %2F, %3F and %23"));
        }
        let info = url.into_connection_info().map_err(|_| invalid("check the host, the port and the database"))?;
        let mut settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP2).set_skip_set_lib_name();
        if let (None, Ok(password)) = (settings.password(), std::env::var(PASSWORD))
            && !password.is_empty()
        {
            settings = settings.set_password(password);
        }
        let names_database = after_host.trim_start_matches('/').starts_with(|c| c != '?' && c != '#');
        let database = names_database.then(|| u32::try_from(settings.db())).transpose();
        let database = database.map_err(|_| invalid("the database is out of range"))?;
        let is_tls = matches!(info.addr(), ConnectionAddr::TcpTls { .. });
        if tls.is_set() && !is_tls {
            return Err(CliError::Usage("--redis-ca and --redis-cert need a rediss:// URL".into()));
        }
        let certificates = is_tls.then(|| tls.certificates()).transpose()?;
        Ok(Endpoint {
            info: info.set_redis_settings(settings.set_db(0)),
            certificates,
            timeout: REPLY_TIMEOUT,
            database,
        })
    }

    pub fn address(&self) -> String {
        self.info.addr().to_string()
    }

    pub fn for_probes(&self) -> Endpoint {
        Endpoint { timeout: PROBE_TIMEOUT, ..self.clone() }
    }

    /// The password of the environment, for the URL's user and for the default user, and lastly no credentials.
    pub fn with_other_credentials(&self) -> Vec<Endpoint> {
        let anonymous = RedisConnectionInfo::default().set_skip_set_lib_name();
        let given = self.info.redis_settings();
        let mut all = vec![];
        if let Some(password) = std::env::var(PASSWORD).ok().filter(|password| !password.is_empty()) {
            if given.password() != Some(&password) {
                all.push(given.clone().set_password(&password));
            }
            if given.username().is_some() {
                all.push(anonymous.clone().set_password(&password));
            }
        }
        all.push(anonymous);
        let endpoint = |settings| Endpoint { info: self.info.clone().set_redis_settings(settings), ..self.clone() };
        all.into_iter().map(endpoint).collect()
    }

    /// An address without a host has that of the URL.
    pub fn connect(&self, address: &str) -> Result<Server, CliError> {
        let mut target = self.info.addr().clone();
        if let ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } = &mut target {
            let parts = address.rsplit_once(':').and_then(|(name, number)| Some((name, number.parse().ok()?)));
            let (name, number) = parts.ok_or_else(|| Error::Reply("the address is invalid".into()).fatal(address))?;
            *port = number;
            if !name.is_empty() {
                *host = name.trim_matches(['[', ']']).into();
            }
        }
        let (address, info) = (target.to_string(), self.info.clone().set_addr(target));
        let client = match self.certificates.clone() {
            Some(certificates) => redis::Client::build_with_tls(info, certificates),
            None => redis::Client::open(info),
        };
        let client = client.map_err(|error| CliError::Usage(format!("cannot use the certificates: {error}")))?;
        Server::connect(client, self.timeout, &address).map_err(|error| Error::Connection(error).fatal(&address))
    }
}

impl Server {
    fn connect(client: redis::Client, timeout: Duration, address: &str) -> Result<Server, RedisError> {
        let connection = client.get_connection_with_timeout(timeout.min(CONNECT_TIMEOUT))?;
        connection.set_read_timeout(Some(timeout))?;
        connection.set_write_timeout(Some(timeout))?;
        Ok(Server {
            client,
            timeout,
            connection,
            run_id: None,
            unanswered: VecDeque::new(),
            is_asking: false,
            address: address.into(),
            database: 0,
        })
    }

    /// Sends nothing unless the database changes. A proxy may lack `SELECT`, and a user the permission for it.
    pub fn select(&mut self, database: u32) -> Result<(), Error> {
        if database != self.database {
            self.query::<()>(redis::cmd("SELECT").arg(database).take())?;
            self.database = database;
        }
        Ok(())
    }

    /// Pipelines commands. Call [`Server::receive`] once for each.
    pub fn send(&mut self, commands: impl IntoIterator<Item = Cmd>) -> Result<(), Error> {
        let mut packed = vec![];
        for command in commands {
            let mut request = command.get_packed_command();
            if self.is_asking {
                request.splice(..0, redis::cmd("ASKING").get_packed_command());
            }
            packed.extend_from_slice(&request);
            self.unanswered.push_back(request);
        }
        if packed.is_empty() {
            return Ok(());
        }
        self.connection.send_packed_command(&packed).or_else(|error| self.reconnect(error))
    }

    pub fn receive<T: FromRedisValue>(&mut self) -> Result<T, Error> {
        let reply = match self.next_reply() {
            Err(Error::Connection(error)) => self.reconnect(error).and_then(|()| self.next_reply()),
            reply => reply,
        };
        self.unanswered.pop_front();
        match reply? {
            Value::ServerError(error) => Err(Error::from_reply(error.code(), error.details().unwrap_or(""))),
            reply => T::from_redis_value(reply).map_err(|_| Error::Reply("unexpected reply".into())),
        }
    }

    fn next_reply(&mut self) -> Result<Value, Error> {
        if self.is_asking && self.connection.recv_response().map_err(Error::Connection)? != Value::Okay {
            let advice = "Add the ACL rule +asking, or finish the migration with `redis-cli --cluster fix`.";
            return Err(Error::unusable("it has keys of a migrating slot, and refuses ASKING", advice));
        }
        self.connection.recv_response().map_err(Error::Connection)
    }

    /// Servers and proxies close idle connections. All requests only read, so repeating them is safe.
    fn reconnect(&mut self, cause: RedisError) -> Result<(), Error> {
        if self.run_id.is_none() || cause.is_timeout() {
            return Err(Error::Connection(cause));
        }
        let mut new = Server::connect(self.client.clone(), self.timeout, &self.address).map_err(Error::Connection)?;
        if Info::read(&mut new)?.run_id() != self.run_id {
            return Err(Error::Connection(cause));
        }
        new.select(self.database).map_err(|_| Error::Connection(cause))?;
        self.connection = new.connection;
        self.connection.send_packed_command(&self.unanswered.make_contiguous().concat()).map_err(Error::Connection)
    }

    pub fn query<T: FromRedisValue>(&mut self, command: Cmd) -> Result<T, Error> {
        self.send([command])?;
        self.receive()
    }
}

impl Error {
    pub fn unusable(reason: impl Into<String>, advice: impl Into<String>) -> Error {
        Error::Unusable { reason: reason.into(), advice: advice.into() }
    }

    pub fn moved() -> Error {
        Error::unusable(
            "it failed over or moved slots during the import",
            "Run the same command again. If this repeats, look for open slots with `redis-cli --cluster check`.",
        )
    }

    /// An error about the state of the server says nothing about the key or the command.
    fn from_reply(code: &str, details: &str) -> Error {
        match code {
            "ASK" => Error::Ask,
            "MOVED" => Error::moved(),
            "BUSY" | "CLUSTERDOWN" | "LOADING" | "MASTERDOWN" | "TRYAGAIN" => {
                Error::unusable(format!("{code} {details}"), "Wait until it is ready, and run the same command again.")
            }
            _ => Error::Reply(format!("{code} {details}")),
        }
    }

    /// The error that ends the import.
    pub fn fatal(self, address: &str) -> CliError {
        let (is_denied, is_unreachable, reason) = match self {
            Error::Unusable { reason, advice } => {
                let message = format!("Redis at {address}: {reason}\n{advice}");
                return CliError::Redis { message, exit: Exit::Usage };
            }
            Error::Ask => return Error::moved().fatal(address),
            Error::Reply(reply) => (reply.starts_with("NOAUTH") || reply.starts_with("NOPERM"), false, reply),
            Error::Connection(error) => {
                let is_denied = error.kind() == ErrorKind::AuthenticationFailed;
                (is_denied, error.is_unrecoverable_error() || error.is_io_error(), error.to_string())
            }
        };
        let (exit, advice) = match (is_denied, is_unreachable) {
            (true, _) => (
                Exit::Denied,
                format!("Give a user that may read, in the URL, and its password there or in {PASSWORD}."),
            ),
            (_, true) => (
                Exit::CannotConnect,
                "Check the address. A server with TLS needs rediss://, and may need --redis-ca and --redis-cert."
                    .into(),
            ),
            _ => (Exit::Usage, "Fix the cause and run the same command again.".into()),
        };
        CliError::Redis { message: format!("Redis at {address}: {reason}\n{advice}"), exit }
    }
}

/// Separates an error reply, which concerns one key, from a broken connection.
pub fn reply<T>(result: Result<T, Error>) -> Result<Result<T, String>, Error> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Error::Reply(reason)) => Ok(Err(reason)),
        Err(broken) => Err(broken),
    }
}
