//! The node's side of a backup. `kv-client` merges what the nodes send, and `kv-cli` writes it.

pub mod archivist;
pub mod rescue;
mod roots;

use actix::prelude::*;

use self::archivist::{Archivist, ArchivistParts};
use crate::actors::replica::ReplicaParts;
use crate::context::NodeContext;

pub(crate) fn start(context: &NodeContext) -> Addr<Archivist> {
    let ReplicaParts { engine, ring, env, .. } = context.shared.clone();
    let NodeContext { cluster, start, .. } = *context;
    let replicas = context.replicas.clone();
    let groups = context.redis.groups.clone();
    let parts = ArchivistParts { node: context.config.node.id, cluster, start, ring, engine, replicas, groups, env };
    context.shared.env.start(0, move |_| Archivist::new(parts))
}
