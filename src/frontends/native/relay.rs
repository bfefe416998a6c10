//! Relays a client's connection to another node. `wire::relay` describes the exchange.

use std::io;
use std::time::Duration;

use kv_core::id::NodeId;
use kv_node::NodeHandle;
use kv_node::clients::admission::Permit;
use kv_wire::dial::send;
use kv_wire::net::{Destination, Stream};
use kv_wire::relay::RelayAnswer;
use kv_wire::report::Inspection;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::time::timeout;

/// All that a relay buffers in each direction.
const BUFFER_BYTES: usize = 64 << 10;

/// Copies bytes between an authenticated client and `target` until both have closed, or one is idle for too long.
pub(super) async fn serve(
    node: NodeHandle,
    target: NodeId,
    permit: Option<Permit>,
    mut client: Stream,
) -> io::Result<()> {
    let idle = Duration::from_millis(node.config.node.limits.idle_timeout_ms);
    let connected = match permit {
        Some(_) => connect(node, target).await,
        None => Err(format!("node {} has too many connections (limits.connections_max)", node.config.node.id)),
    };
    let answer: RelayAnswer = connected.as_ref().map(|_| ()).map_err(String::clone);
    send(&mut client, &answer).await?;
    let Ok(upstream) = connected else { return client.shutdown().await };
    let ((from_client, to_client), (from_target, to_target)) = (split(client), split(upstream));
    tokio::try_join!(copy(from_client, to_target, idle), copy(from_target, to_client, idle)).map(drop)
}

/// Connects only to a member that this node has a link to, so a relay never leads to anything but a KV node.
async fn connect(node: NodeHandle, target: NodeId) -> Result<Stream, String> {
    let own = node.config.node.id;
    let Some(Inspection::Status(status)) = node.own_status().await else {
        return Err(format!("node {own} is stopping"));
    };
    let is_linked = status.peers.iter().any(|peer| peer.node == target && peer.up);
    let address = node.ring.load().ring.node(target).filter(|_| is_linked).map(|member| member.address.clone());
    let address = address.ok_or_else(|| format!("node {own} has no link to node {target}"))?;
    let limit = Duration::from_millis(node.config.node.timing.connect_timeout_ms);
    let connect = async { timeout(limit, Destination::resolve(&address).await?.connect()).await? };
    connect.await.map_err(|error: io::Error| format!("node {own} cannot connect to node {target}: {error}"))
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, idle: Duration) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let step = async {
            let length = from.read(&mut buffer).await?;
            to.write_all(&buffer[..length]).await?;
            to.flush().await.map(|()| length)
        };
        if timeout(idle, step).await?? == 0 {
            // The other side may have closed already.
            _ = timeout(idle, to.shutdown()).await;
            return Ok(());
        }
    }
}
