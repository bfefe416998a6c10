//! Holds back the output from the confirmation of a subscription on, until the nodes that publish know of it.
//!
//! A dead node delays that for seconds. The connection keeps reading meanwhile, so that further subscriptions take
//! effect, and those do not delay the earlier ones.

use std::sync::Arc;
use std::task::Context;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kv_node::redis::FilterVersion;

use crate::store::Channel;

#[derive(Default)]
pub struct Confirmations {
    awaited: Option<(Barrier, LocalBoxFuture<'static, ()>)>,
    /// For all subscriptions since.
    next: Option<Barrier>,
}

struct Barrier {
    version: FilterVersion,
    /// The bytes of the output that precede it.
    offset: usize,
}

impl Confirmations {
    pub fn is_empty(&self) -> bool {
        self.awaited.is_none()
    }

    /// Adds a confirmation that follows `offset` bytes of the output.
    pub fn add(&mut self, channel: &Arc<Channel>, version: FilterVersion, offset: usize) {
        match &self.awaited {
            None => {
                let channel = channel.clone();
                let confirmed = async move { channel.node.await_subscriptions(version).await };
                self.awaited = Some((Barrier { version, offset }, confirmed.boxed_local()));
            }
            Some((awaited, _)) if version <= awaited.version => {}
            Some(_) => {
                let next = self.next.get_or_insert(Barrier { version, offset });
                next.version = next.version.max(version);
            }
        }
    }

    /// The bytes of the output that may be written. `None` stands for all.
    pub fn poll(&mut self, cx: &mut Context, channel: &Arc<Channel>) -> Option<usize> {
        loop {
            let (barrier, confirmed) = self.awaited.as_mut()?;
            if confirmed.poll_unpin(cx).is_pending() {
                return Some(barrier.offset);
            }
            self.awaited = None;
            let Barrier { version, offset } = self.next.take()?;
            self.add(channel, version, offset);
        }
    }

    pub fn on_written(&mut self, bytes: usize) {
        for barrier in self.awaited.iter_mut().map(|(barrier, _)| barrier).chain(&mut self.next) {
            barrier.offset = barrier.offset.saturating_sub(bytes);
        }
    }
}
