//! Stub data links. Each node keeps one to every other node, and the listener uses them to track which peers are up.
//!
//! A second host on a copied data directory is detected because its links coexist with the original's
//! (`bootstrap::Callers`). The handshake is simplified, but the admission checks and timeouts are those of a real node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use kv_config::Config;
use kv_core::id::{ClusterId, Start};
use kv_node::cluster::bootstrap::Reception;
use kv_wire::frame::{self, FrameReader, GREETING};
use kv_wire::net::{self, Listener};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

pub const PORT: u16 = 9001;
/// The delay between connection attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Accepts links from other nodes.
pub async fn accept(listener: Listener, reception: Arc<Reception>, config: Arc<Config>) {
    // A peer that is silent for this long has abandoned the link.
    let silence = Duration::from_millis(config.node.timing.peer_timeout_ms * 3);
    while let Ok((stream, from)) = listener.accept().await {
        let reception = reception.clone();
        tokio::spawn(async move {
            let mut reader = FrameReader::new(stream, GREETING);
            let greeting = timeout(silence, reader.read_one::<(ClusterId, Start)>()).await;
            let Ok(Ok(Some((cluster, start)))) = greeting else { return };
            if reception.judge_peer(cluster, start).is_err() {
                return;
            }
            let Ok(_present) = reception.enter(start, &from.to_string()) else { return };
            let Ok(mut stream) = reader.into_inner() else { return };
            while matches!(timeout(silence, stream.read_u8()).await, Ok(Ok(_))) {}
        });
    }
}

/// Maintains a link to the node at `address`.
pub async fn keep(address: String, reception: Arc<Reception>, config: Arc<Config>) {
    loop {
        // Reconnect whatever the error was.
        let _ = carry(&address, &reception, &config).await;
        sleep(PAUSE).await;
    }
}

async fn carry(address: &str, reception: &Reception, config: &Config) -> io::Result<()> {
    let timing = &config.node.timing;
    let me = reception.me();
    let connected = timeout(Duration::from_millis(timing.connect_timeout_ms), net::connect(address));
    let mut stream = connected.await.map_err(|_| io::ErrorKind::TimedOut)??;
    let mut greeting = BytesMut::new();
    frame::encode(&(me.cluster.unwrap_or_default(), me.start), GREETING.frame_bytes_max, &mut greeting);
    stream.write_all(&greeting).await?;
    loop {
        stream.write_u8(0).await?;
        sleep(Duration::from_millis(timing.ping_interval_ms)).await;
    }
}
