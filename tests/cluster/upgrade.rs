//! Nodes of releases before the previous one are refused, and a client may offer any protocol version.

use std::process::Command;

use kv::client::Client;
use kv_core::id::{ClusterId, NodeId, Start, StoreId};
use kv_test_support::native::{framed, greet, hello};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::programs::{Release, run};
use kv_test_support::wait::{SOON, until_true};
use kv_wire::dial::dial;
use kv_wire::frame::{FrameReader, GREETING};
use kv_wire::handshake::{Hello, Keeper, Refusal, Role, Welcome};
use kv_wire::tls::Transport;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

const REMEDY: &str = "upgrade every older node to release 0.1.7 first";
const START: Start = Start { store: StoreId(7), number: 1, nonce: 1 };

fn keeper(cluster: Option<ClusterId>, node: Option<NodeId>) -> Keeper {
    Keeper { cluster, generation: 0, node, start: START, address: String::new() }
}

/// A data link and a coordination link of node 2, and the connection of a node that wants to join.
fn node_roles() -> [Role; 3] {
    let (cluster, node) = (ClusterId(1), NodeId(2));
    [
        Role::Peer { node, cluster, start: START, callee: START.store, arbiter: 0 },
        Role::Keeper(keeper(Some(cluster), Some(node))),
        Role::Keeper(keeper(None, None)),
    ]
}

async fn until_logged(cluster: &Cluster, id: u32, text: &str) {
    let is_refusal = |line: &str| line.contains(text) && line.contains(REMEDY);
    until_true("the refusal is logged", async || cluster.log(id).lines().any(is_refusal)).await;
}

#[tokio::test]
async fn an_old_caller_is_refused_as_a_node_and_served_as_a_client() {
    let cluster = Cluster::start_with(Setup { nodes: 1, ..Setup::default() }).await;
    let call = async |newest, role| greet(cluster.address(1), &Hello { newest, ..Hello::new(None, role) }).await.0;
    for newest in 1..=8 {
        for role in node_roles() {
            let welcome = call(newest, role).await;
            let is_explained =
                matches!(&welcome, Welcome::Refused(Refusal::Unproven { reason }) if reason.contains(REMEDY));
            assert!(is_explained, "{welcome:?}");
        }
        let welcome = call(newest, hello().role).await;
        assert!(matches!(welcome, Welcome::Accepted { version, .. } if version == newest), "{welcome:?}");
    }
    let welcome = call(9, Role::Keeper(keeper(None, None))).await;
    assert!(matches!(welcome, Welcome::Keeper { version: 9, .. }), "{welcome:?}");

    until_logged(&cluster, 1, "refused node 2").await;
    until_logged(&cluster, 1, "refused a new node").await;
    assert_eq!(cluster.log(1).matches(REMEDY).count(), 2, "each node is logged once");
}

/// Accepts every handshake with protocol version 7.
async fn old_node(listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        let mut reader = FrameReader::new(stream, GREETING);
        let Ok(Some(Hello { role, .. })) = reader.read_one().await else { continue };
        let (version, cluster, node, store) = (7, "test".into(), NodeId(1), START.store);
        let welcome = match role {
            Role::Keeper(_) => Welcome::Keeper { version, cluster, keeper: keeper(Some(ClusterId(1)), Some(node)) },
            _ => Welcome::Accepted { version, cluster, node, store, frame_bytes_max: 1 << 16, in_flight_max: 1 },
        };
        // The caller may have given up.
        let _ = reader.get_mut().write_all(&framed(&welcome)).await;
    }
}

#[tokio::test]
async fn an_old_callee_is_refused_by_nodes_and_clients() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(old_node(listener));
    let transport = Transport::default();
    for role in node_roles() {
        let error = dial(&address, &Hello::new(None, role), SOON, &transport).await.unwrap_err();
        assert!(error.to_string().contains(REMEDY), "{error}");
    }
    let error = Client::connect([&address]).await.err().expect("the client refuses the node");
    assert!(error.to_string().contains(REMEDY), "{error}");

    let mut cluster = Cluster::prepare(Setup { nodes: 1, ..Setup::default() });
    let id = cluster.add(1);
    cluster.point(id, &address);
    cluster.run(id);
    until_logged(&cluster, id, "waiting to join").await;
}

#[tokio::test]
async fn an_upgrade_that_skips_a_release_is_explained_by_both_nodes() {
    let Some(server) = Release::V0_1_2.require("kv-server") else { return };
    let Some(cli) = Release::V0_1_2.require("kv-cli") else { return };
    let mut cluster = Cluster::prepare(Setup { nodes: 2, has_ordinary_databases: false, ..Setup::default() });
    cluster.run_program(1, &server);
    cluster.run_program(2, &server);
    let write = ["write", "key", "value", "2", "--servers", cluster.address(1)];
    until_true("both old nodes store a key", async || run(Command::new(&cli).args(write)).0 == 0).await;

    cluster.stop(1).await;
    cluster.run(1);
    until_logged(&cluster, 1, "refused node 2").await;
    until_logged(&cluster, 1, "no connection to peer").await;
    until_logged(&cluster, 2, "no connection to peer").await;

    cluster.stop(2).await;
    cluster.run_all().await;
    let read = cluster.patient_client().await.get("key").await.unwrap();
    assert_eq!(read.values[0].bytes, "value");
}
