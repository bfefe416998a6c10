//! A program written against the latest release. If it does not compile, a change breaks the released Rust API.
//!
//! `docs/development.md` describes how to regenerate it for a new release.

// Generated code that is never run.
#![allow(warnings, clippy::all)]

include!("released.rs");
