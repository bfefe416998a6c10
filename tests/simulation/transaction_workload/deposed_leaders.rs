//! A client that reads through a follower while a replaced leader still serves.
//!
//! A busy follower finds the new leader at once. This client keeps it idle, so that its read goes to the old one.

use std::time::Duration;

use kv_checkers::history::ClientId;
use kv_checkers::history::transactions::Form;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::connection::Connection;
use super::request::Request;
use super::{COMMITTED_WRITES_MIN, SHORT_TIMEOUT, Workload};

const POLL: Duration = Duration::from_millis(20);

impl Workload {
    pub(super) async fn read_from_deposed_leaders(&self) {
        let connect = |node| Connection::new(ClientId(node), node, false, self.recorder.clone());
        let mut connections = Vec::from_iter((1..=self.plan.node_count()).map(connect));
        let (mut rng, start) = (StdRng::seed_from_u64(self.plan.seed), Instant::now());
        for node in (1..=self.plan.node_count()).cycle().take_while(|_| start.elapsed() < self.plan.duration()) {
            sleep(POLL).await;
            let connection = &mut connections[node as usize - 1];
            let reported = connection.leader().await.filter(|(_, leader)| *leader == node);
            if reported > self.leader.get() {
                self.monitor(connection).await;
                for _ in 0..COMMITTED_WRITES_MIN {
                    self.write(connection, SHORT_TIMEOUT, &mut rng).await;
                }
            } else if reported.is_some() && reported < self.leader.get() {
                let is_follower = |other: &&mut Connection| other.node != node && Some(other.node) != self.leader();
                for follower in connections.iter_mut().filter(is_follower) {
                    let read =
                        Request::new(None, Form::Multi, self.generators[0].read_every_list().collect(), &mut rng);
                    follower.execute(&[read], SHORT_TIMEOUT).await;
                }
            }
        }
    }
}
