//! What `kv-server redis` and its connections share about dumps.

#[derive(Default)]
pub struct Settings {}
