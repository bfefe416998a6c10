//! Prepares the local replica for a round that may write a [mergeable](kv_core::collection::merge) value.
//!
//! Such a round starts from the local version: only a replica can join concurrent values, and the new entries need the
//! dot that this replica will mint. The replica first fetches each version that the round has read and it
//! lacks.

use bytes::Bytes;
use kv_core::id::StoreId;
use kv_core::path::Scope;
use kv_core::version::Context;
use kv_wire::peer::PageRequest;

use super::request::Header;
use crate::actors::replica::messages::OwnQuestion;
use crate::peers::stores::{Stores, store_from};

pub struct CatchUpOp {
    /// What the local version must cover.
    wanted: Context,
    /// The stores that have not been asked yet, each with an upper bound of what it has.
    sources: Vec<(StoreId, Context)>,
    /// The primary for which the local store is a fallback.
    hint: Option<StoreId>,
    awaited: StoreId,
}

pub enum Progress {
    /// The local version covers what the round has read.
    Done,
    Fetching,
    /// The sources no longer have what they reported, or do not answer.
    Exhausted,
}

impl CatchUpOp {
    pub fn new(own: StoreId, mut sources: Vec<(StoreId, Context)>, hint: Option<StoreId>) -> CatchUpOp {
        let mut wanted = Context::default();
        sources.iter().for_each(|(_, context)| wanted.join(context));
        sources.retain(|(store, _)| *store != own);
        CatchUpOp { wanted, sources, hint, awaited: own }
    }

    pub fn awaits(&self, store: StoreId) -> bool {
        self.awaited == store
    }

    /// Asks the local replica for its version. Writes from other zones then wait until the round unpins the key.
    pub fn open(&mut self, id: u64, header: &Header, own: StoreId, stores: &mut Stores) {
        self.awaited = own;
        if header.scope != Scope::Cluster {
            stores.tell_own(header.route.partition, header.key.clone(), PageRequest::Pin);
        }
        stores.ask_own(header.route.partition, OwnQuestion::Open { id, key: header.key.clone() });
    }

    pub fn on_opened(&mut self, id: u64, header: &Header, local: &Context, stores: &mut Stores) -> Progress {
        if local.dominates(&self.wanted) {
            return Progress::Done;
        }
        self.sources.retain(|(_, context)| !local.dominates(context));
        let Some((source, _)) = self.sources.pop() else { return Progress::Exhausted };
        self.awaited = source;
        if header.scope != Scope::Cluster {
            stores.tell_own(header.route.partition, header.key.clone(), PageRequest::Unpin);
        }
        stores.ask(source, header.route.partition, header.pull_message(id));
        Progress::Fetching
    }

    pub fn on_pulled(&mut self, id: u64, header: &Header, own: StoreId, object: Option<Bytes>, stores: &mut Stores) {
        let Some(object) = object else { return self.open(id, header, own, stores) };
        let source = std::mem::replace(&mut self.awaited, own);
        stores.ask(own, header.route.partition, store_from(source, header.store_message(id, object, self.hint)));
    }
}
