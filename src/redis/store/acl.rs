//! What `kv-server redis` and its connections share about access control.

#[derive(Default)]
pub struct Settings {}
