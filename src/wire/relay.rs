//! Relayed connections, for a client that can reach only one node, as through a forwarded port.
//!
//! The client names the node that it wants in its hello. If the callee is that node, the connection is an ordinary one.
//! Otherwise the callee follows its `Welcome` with a [`RelayAnswer`], and then copies bytes between the client and that
//! node. The client starts again from the TLS handshake, so the second node authenticates the client itself.

use kv_core::id::NodeId;
use serde::{Deserialize, Serialize};

use super::handshake::{Hello, Role};

/// Success, or why the node cannot be reached.
pub type RelayAnswer = Result<(), String>;

/// A [`Hello`] with an optional last field.
#[derive(Serialize, Deserialize)]
pub struct RelayHello {
    magic: String,
    oldest: u16,
    newest: u16,
    cluster: Option<String>,
    role: Role,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    target: Option<NodeId>,
}

impl RelayHello {
    pub fn new(Hello { magic, oldest, newest, cluster, role }: Hello, target: Option<NodeId>) -> RelayHello {
        RelayHello { magic, oldest, newest, cluster, role, target }
    }

    pub fn into_parts(self) -> (Hello, Option<NodeId>) {
        let RelayHello { magic, oldest, newest, cluster, role, target } = self;
        (Hello { magic, oldest, newest, cluster, role }, target)
    }
}

#[cfg(test)]
mod tests {
    use kv_core::msgpack::decode;

    use super::*;

    #[test]
    fn without_a_target_it_is_an_ordinary_hello() {
        let hello = Hello::new(Some("shop".into()), Role::Client { name: "app".into() });
        let encoded = |target| rmp_serde::to_vec(&RelayHello::new(hello.clone(), target)).unwrap();
        assert_eq!(encoded(None), rmp_serde::to_vec(&hello).unwrap());
        for target in [None, Some(NodeId(2))] {
            assert_eq!(decode::<RelayHello>(&encoded(target)).unwrap().into_parts(), (hello.clone(), target));
        }
    }
}
