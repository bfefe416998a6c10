//! What a client's request passes before it reaches a Coordinator, and key listings, which need none.

pub mod access;
pub mod admission;
pub mod lister;
mod restore;

use actix::prelude::*;

use self::lister::{Lister, ListerParts};
use crate::actors::replica::ReplicaParts;
use crate::context::NodeContext;

pub(crate) fn start_lister(context: &NodeContext) -> Addr<Lister> {
    let ReplicaParts { store, ring, stats, env, .. } = context.shared.clone();
    let (config, health, replicas) = (context.config.clone(), context.health[0].clone(), context.replicas.clone());
    let impairments = context.impairments.clone();
    let parts = ListerParts { store, config, ring, health, impairments, replicas, stats, env };
    context.shared.env.start(0, move |_| Lister::new(parts))
}
