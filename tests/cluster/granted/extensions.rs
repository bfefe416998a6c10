//! The limits of a `ClientRequest`. `table` covers its permissions.

use bytes::Bytes;
use kv_core::key::Key;
use kv_core::request::Failure;
use kv_core::version::Object;
use kv_test_support::native::{framed, hello};
use kv_test_support::wait::SOON;
use kv_testing::Cluster;
use kv_wire::client::{ClientRequest, ClientResponse, EncodedRequest};
use kv_wire::dial::dial;
use kv_wire::frame::{FrameLimits, FrameReader};
use kv_wire::message::{ToClient, ToNode};
use kv_wire::restore::{PAGE_OBJECTS_MAX, RestorePage};
use kv_wire::tls::Transport;
use tokio::io::AsyncWriteExt;

use super::Native;

impl Native {
    /// Sends the requests in one batch.
    pub async fn request<const N: usize>(
        &mut self,
        requests: [EncodedRequest; N],
    ) -> [Result<ClientResponse, Failure>; N] {
        let batch = Vec::from_iter((0..).zip(requests).map(|(id, request)| ToNode::Extension { id, request }));
        self.0.get_mut().write_all(&framed(&batch)).await.unwrap();
        let mut results = [const { None }; N];
        while results.iter().any(Option::is_none) {
            for message in self.0.read_one::<Vec<ToClient>>().await.unwrap().expect("an answer") {
                let ToClient::Extension { id, result } = message else { panic!("{message:?}") };
                results[id as usize] = Some(result.map(|response| *response));
            }
        }
        results.map(Option::unwrap)
    }
}

fn restore(count: usize) -> EncodedRequest {
    let objects = vec![(Key::bare("key"), Object::default().encode()); count];
    ClientRequest::Restore(RestorePage { held_ms: None, objects }).encode()
}

#[tokio::test]
async fn an_unknown_oversized_or_excess_request_fails_alone() {
    let builder = Cluster::builder().nodes(1).configure(|config| {
        config.node.limits.calls_in_flight_max = 1;
        config.node.limits.connection_calls_max = 1;
    });
    let cluster = builder.start().await.unwrap();
    let (_, stream) = dial(&cluster.servers()[0], &hello(), SOON, &Transport::new(None, false)).await.unwrap();
    let mut connection = Native(FrameReader::new(stream, FrameLimits::default()));

    let future = EncodedRequest(Bytes::from_static(b"\x81\xa6Future\x91\x01"));
    let batch = [future, restore(PAGE_OBJECTS_MAX + 1), restore(1), restore(1), ClientRequest::Workload.encode()];
    let [unknown, oversized, admitted, excess, exempt] = connection.request(batch).await;
    let unknown = unknown.unwrap_err().to_string();
    assert!(unknown.contains("does not know the request") && unknown.contains("Future"), "{unknown}");
    assert!(matches!(oversized, Err(Failure::Invalid(_))), "{oversized:?}");
    assert!(matches!(admitted, Ok(ClientResponse::Restored(_))), "{admitted:?}");
    assert!(matches!(excess, Err(Failure::Overloaded { .. })), "{excess:?}");
    assert!(matches!(exempt, Ok(ClientResponse::Workload(_))), "{exempt:?}");
}
