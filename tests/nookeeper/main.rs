//! Checks the guarantees of the coordination service.
//!
//! Clients of a [`Service`](kv::coordination::api::Service) record their calls and responses in a [`history`]. The
//! [`invariants`] check that history, above all for [`linear`]izability. The checks are first validated against a
//! service with injected bugs ([`lying`]). The replicated service is then simulated under machine failures ([`sim`]).

mod alone;
mod distant;
mod history;
#[path = "../support/hosts.rs"]
mod hosts;
mod invariants;
mod linear;
mod lock;
mod lying;
#[path = "../support/numbers.rs"]
mod numbers;
mod recorded;
mod recorder;
mod sim;
#[path = "../support/simulated_net.rs"]
mod simulated_net;
mod workload;
