//! Property tests: [`world`] runs random histories against a reference model, and [`coding`] corrupts their results.

mod coding;
mod laws;
mod world;
