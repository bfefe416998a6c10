//! Tests of Nookeeper clusters.

mod conformance;
mod cut_off;
mod failing;
mod simulated;
pub(super) mod support;
mod taking_part;
