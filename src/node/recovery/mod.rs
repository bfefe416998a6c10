//! A node's part in [recovery](kv_core::recovery).
//!
//! - `survey` asks all nodes about their stores, for status, readiness and rebuilds. `scrub` reads a whole store first
//!   if the answer must be certain.
//! - `journal_cut` keeps a store that has lost its latest writes in service, without trusting it.
//! - `rebuild` replaces a store with a damaged file.
//! - `requests` serves the operator.

pub mod journal_cut;
pub(crate) mod rebuild;
mod requests;
mod scrub;
mod survey;

pub(crate) use self::survey::LocalStore;
