//! Runs the networking and wall clock of nodes and clients on turmoil.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use kv::wire::net::{self, Accept, Simulated, Soon, World};
use turmoil::net::{TcpListener, TcpStream};

struct Turmoil;

struct Port(TcpListener);

/// Starts building a simulation in which [`net`] connects turmoil's hosts.
pub fn builder() -> turmoil::Builder {
    net::simulate(&Turmoil);
    turmoil::Builder::new()
}

impl World for Turmoil {
    fn wall(&self) -> Option<Duration> {
        turmoil::since_epoch()
    }

    fn connect<'a>(&self, address: &'a str) -> Soon<'a, Box<dyn Simulated>> {
        Box::pin(async move { Ok(boxed(TcpStream::connect(address).await?)) })
    }

    fn bind<'a>(&self, address: &'a str) -> Soon<'a, Box<dyn Accept>> {
        Box::pin(async move { Ok(Box::new(Port(TcpListener::bind(address).await?)) as Box<dyn Accept>) })
    }
}

impl Accept for Port {
    fn accept(&self) -> Soon<'_, (Box<dyn Simulated>, SocketAddr)> {
        Box::pin(async { self.0.accept().await.map(|(stream, from)| (boxed(stream), from)) })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

fn boxed(stream: TcpStream) -> Box<dyn Simulated> {
    Box::new(stream)
}
