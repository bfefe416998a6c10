//! The HTTP API, compatible with Riak KV's clients.
//!
//! [`server`] runs the worker threads. A request passes through the `cors`, `header_case` and `host` middleware,
//! is authenticated by `auth` and dispatched by `routes`. Handlers reach the node through their worker's `backend` and
//! fail with an `error::HttpError`.
//!
//! | Concern | Modules |
//! |---|---|
//! | Parsing requests | `target` (path), `parameters` (query), `accept`, `conditions` and `metadata` (headers) |
//! | Keys | `object`, `read_result`, `datatypes` |
//! | Buckets | `properties`, `listing`, `name_source` |
//! | Monitoring and discovery | `metrics`, `health`, `readiness`, `stats`, `resources`, `openapi` |
//! | Web console | `console` |

mod accept;
mod auth;
mod backend;
mod cluster_health;
mod conditions;
mod console;
mod cors;
mod datatypes;
mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
mod header_case;
mod health;
mod host;
mod listing;
mod metadata;
mod metrics;
mod name_source;
mod object;
mod openapi;
mod parameters;
mod properties;
mod read_result;
mod readiness;
mod resources;
mod routes;
pub mod server;
mod stats;
mod target;
mod worker;
