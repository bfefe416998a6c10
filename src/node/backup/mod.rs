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
    let (node, cluster, start) = (context.config.node.id, context.cluster, context.start);
    let archivist = Archivist::new(ArchivistParts { node, cluster, start, ring, engine, env });
    let archivist = archivist.with_stores(context.replicas.clone(), context.redis.groups.clone());
    context.shared.env.start(0, move |_| archivist)
}
