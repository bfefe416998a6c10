//! Tests that a link carries full-sized packets in both directions.
//!
//! Behind an MTU black hole, handshakes and pings pass, and a link hangs at its first large message. A link that has
//! timed out therefore stays down until a probe has returned. An open link sends one now and then, so that it hangs
//! before a request finds the fault.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_core::mutant;
use kv_wire::batch::{self, Batch};
use kv_wire::message::{ToCoordinator, ToReplica};
use kv_wire::peer::{PeerMessage, PeerReply, PeerRequest};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::link::Wire;
use crate::peers::outbox::{Outbox, OutboxLimits};

/// As large as a jumbo frame, and still within TCP's initial window.
static PADDING: [u8; 9000] = [0; 9000];

/// An open link sends a probe after this many pings.
pub(super) const PINGS_PER_PROBE: u32 = 40;

pub(super) fn message() -> Option<ToReplica> {
    let request = PeerRequest::Echo(Bytes::from_static(&PADDING));
    (!mutant!(TrustBreakingLinks)).then_some(PeerMessage { id: 0, request })
}

/// Probes a link that is not in use yet. Fails after `patience` without any bytes from the peer.
pub(super) async fn run(wire: &mut Wire, patience: Duration) -> io::Result<()> {
    let Some(probe) = message() else { return Ok(()) };
    let lost = |_| io::Error::new(io::ErrorKind::TimedOut, "small packets arrive but large ones do not; check the MTU");
    let mut frame = BytesMut::new();
    batch::encode(&[probe], batch::write_request, wire.frame_bytes_max, &mut frame);
    timeout(patience, wire.write.write_all(&frame)).await.map_err(lost)??;
    timeout(patience, wire.write.flush()).await.map_err(lost)??;
    // The reply is too small for chunks, so nothing needs an acknowledgement.
    let unused = Outbox::<ToReplica>::new(OutboxLimits::UNBOUNDED);
    let mut batches = vec![];
    let mut has_returned = false;
    while !has_returned {
        let mut is_open = timeout(patience, wire.reader.read(&unused, &mut batches)).await.map_err(lost)??;
        for (_, frame) in batches.drain(..) {
            for reply in Batch::<ToCoordinator>::new(&frame)? {
                match reply? {
                    PeerReply { .. } => has_returned = true,
                    ToCoordinator::Drained => is_open = false,
                    _ => {}
                }
            }
        }
        if !is_open {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the peer"));
        }
    }
    Ok(())
}
