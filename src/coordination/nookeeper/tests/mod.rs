//! Tests of Nookeeper clusters.

mod conformance;
mod cut_off;
mod failing;
mod simulated;
#[path = "../../../../tests/support/simulated_net.rs"]
mod simulated_net;
pub(super) mod support;
mod taking_part;
