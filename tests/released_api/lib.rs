//! A program written against the latest release. If it does not compile, a change breaks the released Rust API.
//!
//! To regenerate it, run this on the commit of a new release. `RUSTC_BOOTSTRAP` unlocks rustdoc's JSON output.
//!
//! ```sh
//! RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS="-Z unstable-options --output-format json --document-hidden-items" \
//!     cargo doc --workspace --lib --no-deps
//! python3 tests/released_api/generate.py target/doc/kv*.json > tests/released_api/released.rs
//! ```

// Generated code that is never run.
#![allow(warnings, clippy::all)]

include!("released.rs");

// The generator misses these, because the trait is in a later crate than the types.
fn weights()
where
    kv::wire::message::ToClient: kv::node::outbox::Weigh,
    kv::wire::message::ToCoordinator: kv::node::outbox::Weigh,
    kv::wire::message::ToReplica: kv::node::outbox::Weigh,
{
}
