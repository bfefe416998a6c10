//! Waits until a listen address that is a host name leads to this machine.
//!
//! A container often starts before DNS has its name, or while DNS still has the address of its predecessor.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use kv_config::Port;
use kv_wire::{net, resolver};
use tokio::time::sleep;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A failure that persists is logged again after this many attempts.
const ATTEMPTS_PER_WARNING: u32 = 60;

/// The address to bind for `listen`, which needs no further DNS query.
pub(super) async fn local_address(port: Port, listen: &str) -> String {
    if net::simulated().is_some() || listen.parse::<SocketAddr>().is_ok() || listen.starts_with("localhost:") {
        return listen.into();
    }
    let is_local = |address: &&SocketAddr| TcpListener::bind((address.ip(), 0)).is_ok();
    let mut attempts = 0;
    loop {
        let reason = match resolver::SYSTEM.resolve(listen).await {
            Ok(found) => match found.iter().find(is_local) {
                Some(local) => return local.to_string(),
                None => format!("it resolves to {found:?}, and this machine has no such address"),
            },
            Err(error) => error.to_string(),
        };
        if attempts == 0 {
            log::warn!("waiting for DNS to listen on {listen}: {reason}. If the name is wrong, change {port}");
        }
        attempts = (attempts + 1) % ATTEMPTS_PER_WARNING;
        sleep(RETRY_INTERVAL).await;
    }
}
