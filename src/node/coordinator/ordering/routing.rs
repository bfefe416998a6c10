//! Decides whether a request queues, and at which primary.

use std::time::Duration;

use crate::core::bucket::{BlindWrite, QuorumSize};
use crate::core::id::{Epoch, StoreId};
use crate::core::quorum::size::{read_sizes, write_sizes};
use crate::core::request::{self, Failure, Options};
use crate::core::ring::Route;
use crate::mutant;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::request::{Ask, Requirements};
use crate::node::coordinator::table::{Alarm, Head, Operation, OperationKind};
use crate::node::env::now;
use crate::node::view::RingView;

/// How often a request checks whether a starting node's links are up.
const LINK_POLL: Duration = Duration::from_millis(10);

pub enum Path {
    /// An ordinary quorum read or write.
    Direct,
    /// A `SET` or `DEL` that cannot be ordered.
    Sloppy,
    /// This node has just started and cannot tell yet which primaries are up.
    AwaitLinks,
    Queue {
        primary: StoreId,
        needs: Requirements,
    },
}

/// What a request needs of its round; `None` if it does not queue.
fn requirements(view: &RingView, ask: &Ask) -> Result<Option<Requirements>, Failure> {
    use request::Operation::{Delete, Edit, Get, Put};
    let (operation, options) = (&ask.request.operation, &ask.request.options);
    let (bucket, replication) = (view.buckets.get(&operation.key().bucket), view.ring.replication);
    let n = bucket.n.unwrap_or(replication).min(replication);
    let majority = QuorumSize::Quorum.of(n);
    let needs = Requirements { n, r: majority, w: majority, is_strict: false };
    Ok(match operation {
        Get { .. } => {
            let sizes = read_sizes(options, bucket, replication)?;
            (sizes.primaries >= majority).then_some(Requirements { r: sizes.needed, is_strict: true, ..needs })
        }
        Put { .. } if bucket.blind_write == BlindWrite::Sibling || mutant!(SetBypassesQueue) => None,
        Put { context: None, .. } | Delete { context: None, .. } => {
            let sizes = write_sizes(options, bucket, replication)?;
            let is_strict = sizes.primaries >= majority;
            (sizes.needed >= majority).then_some(Requirements { w: sizes.needed, is_strict, ..needs })
        }
        Edit { .. } => {
            let w = [options.w, options.pw].into_iter().flatten().map(|size| size.of(n)).fold(majority, u8::max);
            write_sizes(&Options { w: Some(QuorumSize::Count(w)), ..Options::default() }, bucket, replication)?;
            let is_strict = options.strict || options.pw.unwrap_or(bucket.pw).of(n) >= majority;
            Some(Requirements { w, is_strict: ask.is_ordered && is_strict, ..needs })
        }
        _ => None,
    })
}

impl Coordinator {
    /// Fails if the request is invalid, or if it must queue and every live primary has declined it.
    pub(crate) fn path(&self, view: &RingView, route: &Route, ask: &Ask) -> Result<Path, Failure> {
        if !ask.may_queue() {
            return Ok(Path::Direct);
        }
        let unordered = if ask.is_plain_write() { Path::Sloppy } else { Path::Direct };
        let Some(needs) = requirements(view, ask)? else { return Ok(unordered) };
        if let request::Operation::Put { value, metadata, .. } = &ask.request.operation {
            self.parts.config.node.limits.object.check_value(value, metadata.as_deref())?;
        }
        // A request is forwarded once. Its receiver takes it, whichever primaries it considers live.
        if ask.forwarded.is_some() {
            return Ok(Path::Queue { primary: self.parts.store, needs });
        }
        let (primaries, is_live) = (route.owners(needs.n), self.live());
        let live = || primaries.iter().copied().filter(|store| is_live(*store));
        let live_count = live().count();
        if live_count < primaries.len() && self.peers.is_starting() {
            return Ok(Path::AwaitLinks);
        }
        let is_edit = matches!(ask.request.operation, request::Operation::Edit { .. });
        if !is_edit && live().any(|store| self.peers.is_legacy(store)) {
            return Ok(unordered);
        }
        let has_declined = |store: StoreId| ask.declined.iter().any(|(by, _)| *by == store);
        let primary = live().find(|store| !has_declined(*store) && !self.peers.is_drained(*store));
        if ask.may_fall_back(needs) && (primary.is_none() || live_count < usize::from(needs.r)) {
            return Ok(Path::Sloppy);
        }
        primary.map(|primary| Path::Queue { primary, needs }).ok_or_else(|| {
            let own = ask.declined.iter().find(|(by, _)| *by == self.parts.store);
            own.or(ask.declined.last()).map_or_else(|| no_primary(view, primaries, needs, ask), |(_, why)| why.clone())
        })
    }

    pub(crate) fn await_links(&mut self, head: Head, ask: Box<Ask>) -> u64 {
        let id = self.table.add(head, OperationKind::Waiting { until: Epoch::default(), ask });
        self.table.set_alarm(now() + LINK_POLL, id, Alarm::Reconnected);
        id
    }

    pub(crate) fn send_to_queue(&mut self, head: Head, ask: Box<Ask>, primary: StoreId, needs: Requirements) -> u64 {
        match ask.forwarded {
            None if primary != self.parts.store => self.forward(head, ask, vec![primary]),
            Some(epoch) if epoch > head.route.since && self.hears_of_rings() => self.wait(head, ask, epoch),
            _ => self.enqueue(head, ask, needs),
        }
    }

    /// Primary `by` has not executed request `id` and will not. The node that received it tries the next primary.
    pub(crate) fn decline(&mut self, id: u64, by: StoreId, reason: Failure) {
        let Some(Operation { kind: OperationKind::Queued { ask, .. } | OperationKind::Forward { ask, .. }, .. }) =
            self.table.get(id)
        else {
            return;
        };
        if ask.forwarded.is_some() {
            return self.finish(id, Err(reason));
        }
        ask.declined.push((by, reason));
        self.relaunch(id);
    }
}

fn no_primary(view: &RingView, primaries: &[StoreId], needs: Requirements, ask: &Ask) -> Failure {
    Failure::QuorumNotMet {
        kind: ask.kind(),
        needed: needs.r,
        got: 0,
        primaries_needed: needs.r,
        primaries_got: 0,
        missing: primaries.iter().map(|store| view.ring.node_of(*store)).collect(),
        unleased: vec![],
        applied: false,
    }
}
