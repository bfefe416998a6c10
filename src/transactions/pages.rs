//! Writes a page of a restore or an import, with one request for each shard.
//!
//! Each key is a step of its own, so quotas, notifications and the turns of other requests apply as for a pipeline.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use kv_core::request::{Failure, Kind, Options};
use kv_core::shard::hash_slot;
use kv_node::redis::Feature;

use crate::group::Group;
use crate::message::decode;
use crate::service::Transactions;
use crate::shard_client::Submission;
use crate::state::native::NativeStep;
use crate::state::strings::Strings;
use crate::state::{Language, LeaderRequest};

pub(crate) struct PageSteps<'a> {
    all: &'a Transactions,
    /// False if a leader may not know the steps.
    is_supported: bool,
    shards: Vec<ShardSteps>,
}

struct ShardSteps {
    group: Arc<Group>,
    steps: BytesMut,
    /// In the page, for each step.
    positions: Vec<usize>,
}

impl<'a> PageSteps<'a> {
    pub fn new(all: &'a Transactions) -> PageSteps<'a> {
        PageSteps { all, is_supported: all.node().redis.gate.allows(Feature::Version10), shards: vec![] }
    }

    /// Ignores a key that is invalid, or whose bucket has no group.
    pub fn add(&mut self, position: usize, bucket: &Bytes, name: &[u8], step: NativeStep) {
        let limits = &self.all.node().config.node.limits.object;
        if !self.is_supported || name.is_empty() || limits.check_prefix(bucket, name).is_err() {
            return;
        }
        let has_bucket = |shard: &ShardSteps| shard.group.host.bucket == bucket;
        if !self.shards.iter().any(has_bucket) && self.all.node().ring.load().buckets.is_transactional(bucket) {
            let groups = self.all.shards(bucket).unwrap_or_default().into_iter();
            let groups = groups.filter(|group| !group.is_placeholder());
            self.shards.extend(groups.map(|group| ShardSteps { group, steps: BytesMut::new(), positions: vec![] }));
        }
        let slot = hash_slot(name);
        let has_key = |shard: &&mut ShardSteps| has_bucket(shard) && shard.group.settings.slots.contains(slot);
        if let Some(shard) = self.shards.iter_mut().find(has_key) {
            step.append_to(&mut shard.steps);
            shard.positions.push(position);
        }
    }

    /// Returns the positions of the keys that were written.
    pub fn run(self) -> impl Future<Output = Vec<usize>> + use<> {
        let requests = join_all(self.shards.into_iter().map(ShardSteps::run));
        async { requests.await.concat() }
    }
}

impl ShardSteps {
    /// Stops at the first failed request.
    async fn run(self) -> Vec<usize> {
        let mut written = Vec::with_capacity(self.positions.len());
        let mut positions = self.positions.into_iter();
        let mut steps = Strings(self.steps.freeze());
        let slot = self.group.slot();
        let options = &Options::default();
        while !steps.0.is_empty() {
            let request = LeaderRequest::new(Language::Native, Bytes::new(), steps.0.clone());
            let submission = Submission { request, kind: Kind::Write, options, deadline: None, interrupt: None };
            let Some(answer) = slot.submit(submission).await.ok().filter(|it| !it.replies.0.is_empty()) else { break };
            // The leader may have run only the first steps.
            for (reply, position) in answer.replies.zip(&mut positions) {
                steps.next();
                if matches!(decode::<Result<bool, Failure>>(&reply), Ok(Ok(true))) {
                    written.push(position);
                }
            }
        }
        written
    }
}
