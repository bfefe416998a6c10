//! Moves keys between a cluster and other systems, as new writes without a causal context.
//!
//! [`source`] opens a file. [`json`] imports JSON line by line. An [`rdb`] file and a [`redis`] server each give a
//! [`dataset`], which is the input of [`check`], [`copy`] and [`verify`]. [`follow`] keeps copying a server's changes,
//! and [`bucket_restore`] imports one bucket of a backup. All of them write through the [`scheduler`], which runs the
//! writes concurrently but keeps those of one key in order. [`rewind`] writes the differences between a backup
//! and a cluster, [`export`] writes JSON and RDB files, and [`load`] and [`aof`] fill a new node.

pub mod aof;
pub mod bucket_restore;
pub mod check;
mod compare;
pub mod copy;
mod databases;
pub mod dataset;
mod entry;
pub mod export;
pub mod follow;
pub mod indexes;
pub mod json;
pub mod libraries;
pub mod load;
pub mod mapping;
pub mod original_server;
mod pager;
pub mod rdb;
pub mod redis;
mod restorable;
pub mod rewind;
pub mod scheduler;
pub mod size;
mod sorter;
pub mod source;
pub mod tally;
pub mod users;
pub mod verify;
pub mod writer;
