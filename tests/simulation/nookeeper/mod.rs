//! Checks the guarantees of the coordination service.
//!
//! Clients of a [`Service`](kv_coordination::api::Service) record their calls and responses in a history, which
//! [`kv_checkers::nookeeper`] checks, above all for linearizability. The checks are first validated against a
//! service with injected bugs ([`lying`]). The replicated service is then simulated under machine failures ([`sim`]).

mod distant;
mod lying;
mod recorded;
mod sim;
mod workload;
