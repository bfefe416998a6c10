//! The closed-loop client of the network-only baseline.

use std::net::SocketAddr;
use std::rc::Rc;

use tokio::net::TcpStream;

use super::link::{self, Flusher, Inbox, Message, Outbox};
use crate::BenchError;
use crate::load::closed::{self, Caller};
use crate::load::{PendingReply, Reply};
use crate::measure::{Load, Measured};

/// Runs `load` against a coordinator; each request carries `request_bytes`.
pub async fn run(coordinator: SocketAddr, request_bytes: usize, load: &Load) -> Result<Measured, BenchError> {
    let flusher = Rc::new(Flusher::default());
    let mut callers = Vec::new();
    for _ in 0..load.clients {
        let stream = TcpStream::connect(coordinator).await.map_err(BenchError::io("connect to the baseline server"))?;
        let (inbox, outbox) = link::open(stream, &flusher).map_err(BenchError::io("set TCP_NODELAY"))?;
        callers.push(FloorCaller { inbox, outbox, payload: vec![b'v'; request_bytes], answers: vec![] });
    }
    let flushing = tokio::task::spawn_local(flusher.run());
    let measured = closed::run(&mut callers, load).await;
    flushing.abort();
    measured.require_success("requests to the baseline")
}

struct FloorCaller {
    inbox: Inbox,
    outbox: Rc<Outbox>,
    payload: Vec<u8>,
    answers: Vec<Message>,
}

impl Caller for FloorCaller {
    fn queue(&mut self, id: u64) -> bool {
        self.outbox.send(id as u32, &self.payload);
        true
    }

    fn exchange<'a>(&'a mut self, replies: &'a mut Vec<(u64, Reply)>) -> PendingReply<'a> {
        Box::pin(async move {
            let is_open = self.inbox.read(&mut self.answers).await.map_err(|error| error.to_string())?;
            replies.extend(self.answers.drain(..).map(|answer| (answer.id.into(), Ok(()))));
            if is_open { Ok(()) } else { Err("connection lost".into()) }
        })
    }
}
