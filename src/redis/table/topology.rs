//! The commands that Sentinel and Cluster clients use to find a node.

use super::Command;

pub(super) const COMMANDS: &[Command] = &[];
