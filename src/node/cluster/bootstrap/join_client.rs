//! The client side of joining: probes other nodes and sends join requests.

use std::io;
use std::time::Duration;

use kv_wire::dial::{DialError, dial, send};
use kv_wire::frame::{FrameReader, GREETING};
use kv_wire::handshake::{Hello, Keeper, Refusal, Role, Welcome};
use kv_wire::join::{Join, Joined};
use kv_wire::net::Stream;
use kv_wire::tls::Transport;
use tokio::time::timeout;

/// A member answers a join request after three Raft writes, which take seconds between distant nodes.
const ADMISSION_TIMEOUT_MIN: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct JoinClient {
    /// The cluster name, if known.
    pub cluster: Option<String>,
    /// This node's identity.
    pub keeper: Keeper,
    /// Applies to each step of connecting, and to the response. A join request gets at least ten seconds.
    pub timeout: Duration,
    pub transport: Transport,
}

impl JoinClient {
    /// Returns the identity of the node at `address`.
    pub async fn probe(&self, address: &str) -> Result<Keeper, DialError> {
        self.greet(address).await.map(|(keeper, _)| keeper)
    }

    /// Sends a join request to the cluster member at `address`.
    pub async fn ask(&self, address: &str, join: &Join) -> Result<Joined, DialError> {
        let (keeper, stream) = self.greet(address).await?;
        if keeper.cluster.is_none() {
            return Err(Refusal::Starting { reason: "it has not joined a cluster yet".into() }.into());
        }
        Self::exchange(stream, join, self.timeout.max(ADMISSION_TIMEOUT_MIN)).await
    }

    /// Asks a node without a cluster whether this node may create one.
    pub async fn consult(&self, address: &str, join: &Join) -> Result<Joined, DialError> {
        let (_, stream) = self.greet(address).await?;
        Self::exchange(stream, join, self.timeout).await
    }

    async fn exchange(mut stream: Stream, join: &Join, limit: Duration) -> Result<Joined, DialError> {
        let exchange = async {
            send(&mut stream, join).await?;
            FrameReader::new(stream, GREETING).read_one().await
        };
        match timeout(limit, exchange).await {
            Ok(answer) => answer?.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Err(_) => Err(DialError::Silent(limit)),
        }
    }

    async fn greet(&self, address: &str) -> Result<(Keeper, Stream), DialError> {
        let hello = Hello::new(self.cluster.clone(), Role::Keeper(self.keeper.clone()));
        match dial(address, &hello, self.timeout, &self.transport).await.map_err(strip_details)? {
            (Welcome::Keeper { keeper, .. }, stream) => Ok((keeper, stream)),
            _ => {
                Err(io::Error::new(io::ErrorKind::InvalidData, "expected a node handshake, got a client handshake")
                    .into())
            }
        }
    }
}

/// Removes the parenthesized part of a peer's wait reason. That part quotes other peers, so nodes that wait for each
/// other would otherwise produce ever longer messages.
fn strip_details(error: DialError) -> DialError {
    match error {
        DialError::Refused(Refusal::Starting { reason }) => {
            let reason = reason.split(" (").next().unwrap_or_default().into();
            DialError::Refused(Refusal::Starting { reason })
        }
        error => error,
    }
}
