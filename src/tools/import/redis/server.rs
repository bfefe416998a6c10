//! The connection to the Redis server. Nothing here prints the URL, because it may contain a password.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;
use std::time::Duration;

use kv_cli_runtime::CliError;
use redis::{
    ClientTlsConfig, Cmd, Connection, ConnectionAddr, ConnectionInfo, FromRedisValue, IntoConnectionInfo,
    ProtocolVersion, RedisConnectionInfo, RedisError, TlsCertificates, Value, cmd,
};

use super::error::{Error, PASSWORD, reply};
use super::info::Info;

const SCHEMES: [&str; 4] = ["redis:", "rediss:", "valkey:", "valkeys:"];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest silence while a reply is due.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Replaces both timeouts if another server can answer the same question.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub struct TlsFiles<'a> {
    pub ca: Option<&'a Path>,
    pub cert: Option<&'a Path>,
    pub key: Option<&'a Path>,
    /// Whether any server certificate is accepted.
    pub is_insecure: bool,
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

pub fn is_url(source: &str) -> bool {
    SCHEMES.iter().any(|scheme| source.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme)))
        && source.contains(['/', '@'])
}

impl TlsFiles<'_> {
    /// For a source without TLS.
    pub fn check_unset(&self) -> Result<(), CliError> {
        if self.ca.is_some() || self.cert.is_some() || self.is_insecure {
            return Err(CliError::Usage("--redis-insecure, --redis-ca and --redis-cert need a rediss:// URL".into()));
        }
        Ok(())
    }

    fn certificates(&self) -> Result<TlsCertificates, CliError> {
        let read = |file: &Path| fs::read(file).map_err(|error| CliError::file(file, error));
        let client = |certificate: &Path| -> Result<_, CliError> {
            let client_key = read(self.key.unwrap_or(certificate))?;
            Ok(ClientTlsConfig { client_cert: read(certificate)?, client_key })
        };
        Ok(TlsCertificates {
            client_tls: self.cert.map(client).transpose()?,
            root_cert: self.ca.map(read).transpose()?,
        })
    }
}

impl Endpoint {
    pub fn parse(url: &str, tls: &TlsFiles) -> Result<Endpoint, CliError> {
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
        if !is_tls {
            tls.check_unset()?;
        }
        let certificates = is_tls.then(|| tls.certificates()).transpose()?;
        let mut address = info.addr().clone();
        if let ConnectionAddr::TcpTls { insecure, .. } = &mut address {
            *insecure = tls.is_insecure;
        }
        Ok(Endpoint {
            info: info.set_addr(address).set_redis_settings(settings.set_db(0)),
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
        let address = target.to_string();
        let info = self.info.clone().set_addr(target);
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
            self.query::<()>(cmd("SELECT").arg(database).take())?;
            self.database = database;
        }
        Ok(())
    }

    pub fn info(&mut self) -> Result<Info, Error> {
        self.send([cmd("INFO"), cmd("INFO").arg("commandstats").take()])?;
        let refusal = match (reply(self.receive::<String>())?, reply(self.receive::<String>())?) {
            (Ok(text), commands) => return Ok(Info::parse(&format!("{text}\n{}", commands.unwrap_or_default()))),
            (Err(refusal), _) => refusal,
        };
        // Every user may send `HELLO`, whose reply has the mode and the role.
        let hello = reply(self.query::<Vec<Value>>(cmd("HELLO").arg(2).take()))?.unwrap_or_default();
        let text = |value| redis::from_redis_value_ref::<String>(value).ok();
        let (pairs, _) = hello.as_chunks();
        let fields = pairs.iter().filter_map(|[name, value]| Some((text(name)?, text(value)?)));
        Ok(Info { fields: fields.collect(), has_keyspace: false, refusal: Some(refusal) })
    }

    /// Pipelines commands. Call [`Server::receive`] once for each.
    pub fn send(&mut self, commands: impl IntoIterator<Item = Cmd>) -> Result<(), Error> {
        let mut packed = vec![];
        for command in commands {
            let mut request = command.get_packed_command();
            if self.is_asking {
                request.splice(..0, cmd("ASKING").get_packed_command());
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
            reply => convert(reply),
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
        if new.info()?.run_id() != self.run_id {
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

pub fn convert<T: FromRedisValue>(value: Value) -> Result<T, Error> {
    T::from_redis_value(value).map_err(|_| Error::Reply("unexpected reply".into()))
}
