//! How a node without a certificate proves that it may connect to a node that has a password.
//!
//! Two members need nothing beyond their handshake, because it has the cluster's random ID, which only nodes and
//! administrators learn. That ID never changes, so a change of the password locks no member out.
//!
//! If either end of a Raft link has no cluster, the callee answers the `Hello` with the refusal [`PROOF_REQUIRED`] and
//! keeps the connection open. The caller sends a [`Proof`] and gets the final `Welcome`. A caller that has none, or is
//! older than protocol version 10, reports the refusal.
//!
//! Neither secret is safe from an eavesdropper, or from a program that listens at the address of a stopped member.

use kv_core::id::ClusterId;
use serde::{Deserialize, Serialize};

use super::access::Secret;
use super::handshake::Refusal;

/// Callers recognize this text, so it must not change.
pub const PROOF_REQUIRED: &str = "access denied: the node has a password; start the connecting node with the password \
                                  of the user default as resp.password, and with release 0.1.8 or newer";

/// Callers recognize this text, so it must not change.
pub const WRONG_PROOF: &str = "access denied: wrong password; set resp.password of the connecting node to the \
                               password of the user default, or of another ACL user. That user needs all permissions";

/// Either field is enough.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Proof {
    /// The cluster of a member that asks to be admitted again, or of the store that the caller has quarantined.
    pub cluster: Option<ClusterId>,
    /// The caller's `resp.password`. It must be that of an ACL user with all permissions, usually `default`.
    pub password: Option<Secret>,
}

/// Whether the callee needs a password that the caller lacks.
pub fn lacks_password(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Unproven { reason } if reason == PROOF_REQUIRED || reason == WRONG_PROOF)
}
