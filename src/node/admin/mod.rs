//! Operators' requests: the [`inspector`] produces reports, and the [`gateway`] uses the coordination service.

pub mod gateway;
pub mod inspector;

use std::sync::Arc;

use actix::prelude::*;

use self::gateway::Gateway;
use self::inspector::{Inspector, InspectorParts};
use crate::actors::replica::ReplicaParts;
use crate::clients::access::Guard;
use crate::cluster::cluster_connection::ClusterConnection;
use crate::context::NodeContext;
use crate::runtime::env::now;

pub(crate) fn start(
    context: &NodeContext,
    connection: &ClusterConnection,
    guard: Arc<Guard>,
) -> (Arc<Gateway>, Addr<Inspector>) {
    let NodeContext { config, start, replicas, admission, redis, .. } = context;
    let ReplicaParts { engine, gate, ring, hints, lease, stats, env, .. } = context.shared.clone();
    let gateway = {
        let (session, status, env) = (connection.session.clone(), connection.status.clone(), env.clone());
        Gateway::new(config.node.id, session, status, move || env.wall_ms())
    };
    gateway.groups.get_or_init(|| redis.groups.clone());
    gateway.redis.get_or_init(|| Arc::downgrade(redis));
    let inspector = InspectorParts {
        store: start.store,
        start: start.number,
        config: config.clone(),
        ring,
        engine,
        gate,
        hints,
        stats,
        admission: admission.clone(),
        guard,
        replicas: replicas.clone(),
        gateway: gateway.clone(),
        lease,
        env: env.clone(),
        started: now(),
    };
    (gateway, env.start(0, move |_| Inspector::new(inspector)))
}
