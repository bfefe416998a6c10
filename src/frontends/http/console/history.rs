//! The counters of the last 15 minutes, with which the page's charts open.
//!
//! A node records all nodes, so that the history of a failed node remains.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_web::{HttpResponse, web};
use kv_core::access::{Need, Right};
use kv_core::id::{NodeId, StoreId};
use kv_core::sync::lock;
use kv_listener::Frontend;
use kv_node::NodeHandle;
use kv_node::runtime::env::{Moment, now};
use kv_wire::sample::{Sample, TrafficReport};
use serde::Serialize;
use tokio::time::sleep;

use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::HttpResult;

const INTERVAL: Duration = Duration::from_secs(10);
/// A frame takes about 600 bytes for each node.
const FRAMES_MAX: usize = 91;

#[derive(Serialize)]
struct Counters {
    node: NodeId,
    store: StoreId,
    start: u64,
    hints: u64,
    disk_bytes: u64,
    traffic: TrafficReport,
}

impl From<Sample> for Counters {
    fn from(Sample { status, traffic, .. }: Sample) -> Counters {
        let (hints, disk_bytes) = (status.hints.iter().map(|(_, count)| count).sum(), status.disk_bytes);
        Counters { node: status.node, store: status.store, start: status.start, hints, disk_bytes, traffic }
    }
}

/// Oldest first.
type Frames = VecDeque<(Moment, Arc<[Counters]>)>;

#[derive(Default)]
pub struct History(Mutex<Frames>);

impl History {
    /// Runs for as long as its HTTP worker.
    pub async fn record(self: Arc<History>, frontend: Frontend) {
        let mut ready = frontend.node.clone();
        while let Ok(Some(node)) = ready.wait_for(Option::is_some).await.map(|node| node.clone()) {
            let began = now();
            let (peers, own) = tokio::join!(node.peer_samples(), node.own_sample());
            drop(node);
            self.add(began, peers.into_iter().chain(own).map(Counters::from).collect());
            sleep(INTERVAL).await;
        }
    }

    fn add(&self, time: Moment, nodes: Arc<[Counters]>) {
        let mut frames = lock(&self.0);
        if frames.len() == FRAMES_MAX {
            frames.pop_front();
        }
        frames.push_back((time, nodes));
    }
}

/// It has an age instead of a time, because the browser's clock may differ from the node's.
#[derive(Serialize)]
struct Frame<'a> {
    age_ms: u128,
    nodes: &'a [Counters],
}

pub async fn frames(
    backend: web::Data<Backend>,
    history: web::Data<History>,
    Authenticated(caller): Authenticated,
) -> HttpResult {
    caller.may(Need::All(Right::Watch))?;
    let (node, frames, asked) = (backend.with_node(NodeHandle::clone)?, lock(&history.0).clone(), now());
    let encode = move || {
        let frames = frames.iter().map(|(time, nodes)| Frame { age_ms: (asked - *time).as_millis(), nodes });
        serde_json::to_vec(&Vec::from_iter(frames)).expect("JSON serializes into memory")
    };
    Ok(HttpResponse::Ok().content_type("application/json").body(node.env.workers().run(encode).await))
}
