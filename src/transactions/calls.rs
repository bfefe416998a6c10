//! The requests of the native and HTTP APIs.

use std::sync::Arc;
use std::time::Duration;

use kv_core::bucket::{BucketSettings, QuorumSize};
use kv_core::id::NodeId;
use kv_core::request::{Answer, Failure, Kind, Operation, Options, Request};
use kv_core::shard::hash_slot;
use kv_node::actors::coordinator::messages::{self, OrderedCall};
use kv_node::runtime::env::Moment;
use serde::de::DeserializeOwned;

use crate::group::Group;
use crate::message::decode;
use crate::shard_client::{LeaderReplies, Submission};
use crate::state::native::{Call, NativeStep};

impl Group {
    pub(crate) async fn answer(self: Arc<Group>, OrderedCall { call, expires_ms, is_ordered, .. }: OrderedCall) {
        let messages::Call { id, request, caller, permit: _permit, arrived, deadline, .. } = call;
        let kind = if request.operation.is_write() { Kind::Write } else { Kind::Read };
        let key = request.operation.key().clone();
        let mut group = self.clone();
        let result = loop {
            let result = group.run_call(request.clone(), kind, expires_ms, is_ordered, deadline).await;
            let successors = result.as_ref().err().and_then(|failure| group.successors(failure));
            let has_key = |shard: &Arc<Group>| shard.settings.slots.contains(hash_slot(&key.name));
            match successors.and_then(|shards| shards.into_iter().find(has_key)) {
                Some(successor) => group = successor,
                None => break result,
            }
        };
        let took = arrived.elapsed();
        self.record(kind, Some(took), &result);
        caller.on_latency(kind, &key, took);
        caller.answer(id, self.host.node().ring.load().ring.epoch, result);
    }

    /// Adds a request to the node's metrics.
    pub fn record(&self, kind: Kind, took: Option<Duration>, result: &Result<Answer, Failure>) {
        self.host.services.record(kind, took, result);
    }

    async fn run_call(
        self: &Arc<Group>,
        Request { operation, options }: Request,
        kind: Kind,
        expires_ms: Option<u64>,
        is_command: bool,
        deadline: Moment,
    ) -> Result<Answer, Failure> {
        self.settings.limits.check_key(operation.key())?;
        if let Operation::Merge { held_ms: Some(held_ms), .. } = operation {
            let age_ms = self.host.node().env.wall_ms().saturating_sub(held_ms);
            let age_ms_max = self.host.node().config.node.reap.grace().backup_age_max().as_millis() as u64;
            if age_ms > age_ms_max {
                return Err(Failure::Outdated { age_ms, age_ms_max });
            }
        }
        let BucketSettings { conflict, blind_write, .. } =
            *self.host.node().ring.load().buckets.settings(&self.host.bucket);
        let call = Call { operation, expires_ms, is_command, conflict, blind_write };
        let (mut answer, holders) = self.run_with(&NativeStep::Call(call), kind, &options, Some(deadline)).await?;
        match &mut answer {
            Answer::Written { replicas, .. } => *replicas = holders,
            Answer::Read { values, .. } => {
                self.host.node().admission.on_read(values.iter().map(|value| value.bytes.len() as u64).sum())
            }
            Answer::Edited(_) => {}
        }
        Ok(answer)
    }

    /// Runs a step that is safe to repeat on the leader, whatever the bucket's quorums.
    pub(crate) async fn run_step<T: DeserializeOwned>(
        self: &Arc<Group>,
        step: &NativeStep,
        deadline: Option<Moment>,
    ) -> Result<T, Failure> {
        let options = Options { r: Some(QuorumSize::Quorum), ..Options::default() };
        self.run_with(step, Kind::Read, &options, deadline).await.map(|(reply, _)| reply)
    }

    pub(crate) async fn run_with<T: DeserializeOwned>(
        self: &Arc<Group>,
        step: &NativeStep,
        kind: Kind,
        options: &Options,
        deadline: Option<Moment>,
    ) -> Result<(T, Vec<NodeId>), Failure> {
        let submission = Submission { request: step.to_request(), kind, options, deadline, interrupt: None };
        let LeaderReplies { mut replies, holders, .. } = self.slot().submit(submission).await?;
        let reply: Result<T, Failure> = decode(&replies.next().unwrap_or_default()).map_err(Failure::OutcomeUnknown)?;
        Ok((reply?, holders))
    }
}
