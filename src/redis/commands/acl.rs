//! The `ACL` commands.

use super::config::Parameter;

pub const PARAMETERS: &[Parameter] = &[];
