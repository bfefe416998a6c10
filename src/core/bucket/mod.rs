//! Buckets and their properties.
//!
//! `settings.rs` has the table of properties. The configuration file, `kv-cli`, the HTTP API, the registry and backups
//! all read and write a [`BucketSettings`] through it. [`Buckets`] resolves what a bucket inherits.

mod catalog;
mod databases;
mod property;
mod quorum_size;
mod settings;
mod values;

pub use catalog::{BucketMap, Buckets, TYPES, type_of};
pub use databases::{EventClasses, EvictionOrder, MemoryPolicy, SizeLimit};
pub use property::{BadProperty, Property, PropertyChanges};
pub use quorum_size::{BadQuorumSize, QuorumSize};
pub use settings::{BadSettings, BucketKind, BucketSettings, PROPERTIES};
pub use values::{BadLocality, BlindWrite, CollectionMode, Conflict, Eviction, Locality, OnSiblings, parse_size};
