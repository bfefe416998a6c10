//! What a client's request passes before it reaches a Coordinator, and key listings, which need none.

pub mod access;
pub mod admission;
pub mod lister;
