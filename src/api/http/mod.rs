//! HTTP, as Riak KV speaks it: its clients work unchanged.
//!
//! [`server`] opens the port that `[http]` names and serves it with threads of its own. What a request names is looked up in
//! `routes`; another resource is another line there. A worker's `desk` hands on what belongs to keys, the calls that came together in
//! one batch, and waits for the answers without holding up others. `proof` tells who asks, and `origin` keeps the pages of strangers out.
//! What is no success is worded in `refusal`, and headers are named as `spelling` says.
//!
//! A path is read as a `target`, a query as `parameters`, and headers as `conditions` and as `metadata` that is kept with the value.
//! `object` reads and writes keys, and `found` is the answer with what they hold; `listing` sends `names` while they are found, and
//! `properties` are those of buckets. `metrics` and `health` are for those who watch over nodes; `resources`, `stats` and `openapi` tell of the rest.

mod conditions;
mod desk;
mod found;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
mod health;
mod listing;
mod metadata;
pub(super) mod metrics;
mod names;
mod object;
mod openapi;
mod origin;
mod parameters;
mod proof;
mod properties;
mod refusal;
mod resources;
mod routes;
pub mod server;
mod spelling;
mod stats;
mod target;
