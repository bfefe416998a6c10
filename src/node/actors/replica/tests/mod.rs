//! Tests of whole replicas on in-memory engines.

mod disk_reads;
mod exchange;
mod hints;
mod pages;
mod parking;
mod reaping;
