//! Operators' requests: the [`inspector`] produces reports, and the [`gateway`] uses the coordination service.

pub mod gateway;
pub mod inspector;
