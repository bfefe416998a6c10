//! The connection to the Redis server. Nothing here prints the URL, because it may contain a password.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use redis::{
    ClientTlsConfig, Cmd, Connection, ConnectionAddr, ConnectionInfo, ErrorKind, FromRedisValue, IntoConnectionInfo,
    ProtocolVersion, RedisConnectionInfo, RedisError, TlsCertificates, Value,
};

use crate::exit::{CliError, Exit};
use crate::options::path;

const SCHEMES: [&str; 4] = ["redis:", "rediss:", "valkey:", "valkeys:"];
/// The variable that `redis-cli` reads.
const PASSWORD: &str = "REDISCLI_AUTH";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest silence while a reply is due.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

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
    connection: Connection,
    /// `host:port`.
    pub address: String,
    /// The selected one.
    pub database: u32,
}

/// A parsed URL. The primaries behind a Sentinel or in a cluster share its credentials and certificates.
#[derive(Clone)]
pub struct Endpoint {
    info: ConnectionInfo,
    certificates: Option<TlsCertificates>,
    pub database: Option<u32>,
}

/// Why a command has no result.
pub enum Error {
    /// The reply is an error or has an unexpected form. The connection is still usable.
    Reply(String),
    Connection(RedisError),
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
        Ok(Endpoint { info: info.set_redis_settings(settings.set_db(0)), certificates, database })
    }

    pub fn address(&self) -> String {
        self.info.addr().to_string()
    }

    pub fn without_credentials(&self) -> Endpoint {
        let settings = RedisConnectionInfo::default().set_skip_set_lib_name();
        Endpoint { info: self.info.clone().set_redis_settings(settings), ..self.clone() }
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
        let connect = || {
            let connection = client.get_connection_with_timeout(CONNECT_TIMEOUT)?;
            connection.set_read_timeout(Some(REPLY_TIMEOUT))?;
            connection.set_write_timeout(Some(REPLY_TIMEOUT))?;
            Ok(connection)
        };
        let connection = connect().map_err(|error| Error::Connection(error).fatal(&address))?;
        Ok(Server { connection, address, database: 0 })
    }
}

impl Server {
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
        let packed: Vec<u8> = commands.into_iter().flat_map(|command| command.get_packed_command()).collect();
        if packed.is_empty() {
            return Ok(());
        }
        self.connection.send_packed_command(&packed).map_err(Error::Connection)
    }

    pub fn receive<T: FromRedisValue>(&mut self) -> Result<T, Error> {
        match self.connection.recv_response().map_err(Error::Connection)? {
            Value::ServerError(error) => {
                Err(Error::Reply(format!("{} {}", error.code(), error.details().unwrap_or(""))))
            }
            reply => T::from_redis_value(reply).map_err(|_| Error::Reply("unexpected reply".into())),
        }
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

    /// The error that ends the import.
    pub fn fatal(self, address: &str) -> CliError {
        let (is_denied, is_unreachable, reason) = match self {
            Error::Unusable { reason, advice } => {
                let message = format!("Redis at {address}: {reason}\n{advice}");
                return CliError::Redis { message, exit: Exit::Usage };
            }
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
