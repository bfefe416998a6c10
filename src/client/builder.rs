//! Client settings.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kv_wire::access::{Login, Secret};
use kv_wire::tls::{Tls, Transport};

use super::topology::Topology;
use super::{Client, ClientError, servers};

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub servers: Vec<String>,
    pub cluster: Option<String>,
    pub name: String,
    pub timeout: Duration,
    pub connect_timeout: Duration,
    pub dead_after: Duration,
    pub retries: u32,
    pub seed: Option<u64>,
    pub transport: Transport,
    pub login: Option<Login>,
    pub relay: bool,
    pub zone: Option<String>,
}

/// Configures and connects a [`Client`].
///
/// ```no_run
/// # async fn example() -> Result<(), kv::client::ClientError> {
/// use std::time::Duration;
///
/// use kv::client::Client;
///
/// let client = Client::builder()
///     .servers(["localhost:8000", "localhost:8001"])
///     .cluster("shop")
///     .timeout(Duration::from_secs(2))
///     .connect()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `connect` is called"]
pub struct Builder(Settings);

impl Default for Builder {
    fn default() -> Builder {
        Builder(Settings {
            servers: Vec::new(),
            cluster: None,
            name: "kv".into(),
            timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_secs(1),
            dead_after: Duration::from_secs(1),
            retries: 3,
            seed: None,
            transport: Transport::default(),
            login: None,
            relay: false,
            zone: None,
        })
    }
}

impl Builder {
    /// Adds seed nodes, as `host:port` or `1|host:port`. One reachable node is enough to discover the cluster.
    pub fn servers<S: Into<String>>(mut self, servers: impl IntoIterator<Item = S>) -> Builder {
        self.0.servers.extend(servers.into_iter().map(S::into));
        self
    }

    /// Requires this cluster name; nodes of other clusters refuse the connection. By default, the client uses the
    /// cluster of the first node that answers.
    pub fn cluster(mut self, name: impl Into<String>) -> Builder {
        self.0.cluster = Some(name.into());
        self
    }

    /// Prefers the nodes of this zone for reads and writes. Default: the zone of the first server that answers, if all
    /// [servers](Builder::servers) that are members share it.
    pub fn zone(mut self, zone: impl Into<String>) -> Builder {
        self.0.zone = Some(zone.into());
        self
    }

    /// Enables TLS. The PEM file holds the client's certificate, its key and the trusted CA certificates, in that
    /// order, and is reloaded when it changes. It may also be a directory with `tls.crt`, `tls.key` and `ca.crt`, or
    /// with `ca.crt` alone.
    ///
    /// The client then connects only to peers with a node certificate. If several clusters share a CA, also set
    /// [`cluster`](Builder::cluster).
    pub fn tls(mut self, file: impl Into<PathBuf>) -> Builder {
        self.0.transport = Transport::new(Some(Tls::new(file)), false);
        self
    }

    /// Authenticates with a user name and the secret that `kv-cli user add` printed, or its password.
    ///
    /// The [`tls`](Builder::tls) file then needs only the CA certificates (`ca.crt`). Without TLS, the client refuses
    /// to send the secret to another machine, unless the user is `default`, whose password protects nodes without TLS.
    pub fn user(mut self, name: impl Into<String>, secret: impl Into<String>) -> Builder {
        self.0.login = Some(Login { user: name.into(), secret: Secret::from_input(&secret.into()) });
        self
    }

    /// Sets a short name that identifies this client in the nodes' logs.
    pub fn name(mut self, name: impl Into<String>) -> Builder {
        self.0.name = name.into();
        self
    }

    /// Sets the default request timeout, including retries. Default: 5 s.
    pub fn timeout(mut self, timeout: Duration) -> Builder {
        self.0.timeout = timeout;
        self
    }

    /// Sets the timeout for connecting to one node, including the handshake. Default: 1 s. Resolving the node's name
    /// counts only towards the request [timeout](Builder::timeout). A node that has accepted the connection gets 4 s
    /// more to verify the secret of a [user](Builder::user).
    pub fn connect_timeout(mut self, timeout: Duration) -> Builder {
        self.0.connect_timeout = timeout;
        self
    }

    /// Sets how long a node with requests in flight may stay silent, even to pings, before its connection is closed.
    /// Default: 1 s; minimum: 10 ms. Raise it on slow networks.
    pub fn dead_after(mut self, silence: Duration) -> Builder {
        self.0.dead_after = silence.max(Duration::from_millis(10));
        self
    }

    /// Sets how many times a request that certainly was not applied is retried. Default: 3.
    ///
    /// Failing over from an unreachable node does not count, but another round over all nodes does. Retries after an
    /// overload are limited by the timeout and the [retry budget](crate#retries) instead.
    pub fn retries(mut self, retries: u32) -> Builder {
        self.0.retries = retries;
        self
    }

    /// Lets the seed node that answered first relay connections to members whose advertised addresses do not work from
    /// here, as behind a forwarded port. Default: false.
    ///
    /// Without it, reads and writes fall back to the seed nodes, but requests for a particular node fail. Reports
    /// and backups make such requests.
    pub fn relay(mut self, relay: bool) -> Builder {
        self.0.relay = relay;
        self
    }

    /// Seeds the jitter of retries and reconnects, for deterministic simulations.
    pub fn seed(mut self, seed: u64) -> Builder {
        self.0.seed = Some(seed);
        self
    }

    /// Fetches the ring from a seed node and returns the client.
    ///
    /// # Errors
    /// [`ClientError::Servers`] if an address is malformed, and [`ClientError::Connect`] if no node returns the ring in
    /// time.
    pub async fn connect(self) -> Result<Client, ClientError> {
        let mut settings = self.0;
        let list = settings.servers.join(",");
        settings.servers = servers::parse(&list)?.into_iter().map(|server| server.address).collect();
        Ok(Client { topology: Arc::new(Topology::discover(settings).await?) })
    }
}
