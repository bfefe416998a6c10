//! Writes, reads and restores the backups of a cluster.
//!
//! All nodes take a snapshot at the same time and keep serving. The snapshots are read together and merged, so the
//! backup stores each key once rather than once per replica. See [`kv_client::Backup`].
//!
//! A [`job`] reads the cluster through a [`source`]. It writes a plain [`folder`], or adds compressed parts to a
//! [`series`] in a [`place`]. [`stored`] reads both, [`snapshot`] decodes their values, and [`restore`] merges them
//! into a cluster.

pub mod codec;
pub mod differential;
pub mod folder;
pub mod gap;
mod history;
pub mod job;
mod legacy;
mod local;
pub mod losses;
pub mod manifest;
pub mod memory;
pub mod metadata;
pub mod objects;
mod parts;
pub mod place;
pub mod records;
pub mod rescue;
pub mod restore;
pub mod retry;
mod s3;
pub mod series;
pub mod series_writer;
pub mod snapshot;
pub mod source;
pub mod staging;
pub mod store;
pub mod stored;
