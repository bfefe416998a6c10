//! Tests of whole replicas on in-memory engines.

mod exchange;
mod hints;
mod pages;
mod parking;
mod reaping;
