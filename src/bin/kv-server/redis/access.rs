//! The directives about users and commands.

use kv_node::NodeHandle;
use kv_redis::acl::Settings;

use super::Result;
use super::syntax::Directive;

#[derive(Default)]
pub struct Options {}

impl Options {
    /// Returns whether the directive is one of this module's.
    pub fn apply(&mut self, _: &Directive) -> Result<bool> {
        Ok(false)
    }
}

pub fn settings(_: &super::Options) -> Settings {
    Settings::default()
}

/// Runs after the first load, and before clients are admitted.
pub async fn configure(_: &super::Options, _: &NodeHandle, _: &kv_client::Builder) -> Result<()> {
    Ok(())
}
