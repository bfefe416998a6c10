//! State machine tests: individual rules, and random logs checked against a model.

mod history;
mod laws;
mod model;
mod recover;
mod sessions;
