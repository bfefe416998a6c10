//! Sockets: the seam for the network.
//!
//! Whoever is in a simulated [`World`] gets that world's streams. The choice is made at run time, so that what is
//! simulated is what is shipped. TCP_NODELAY is set on every real socket: without it a quorum write waits for a delayed
//! acknowledgement.
//!
//! Who writes flushes when he has nothing more to write for now: an encrypted stream may hold back the end otherwise.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fmt, io, mem};

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsStream;
use tokio_util::either::Either;

use super::tls;

/// How long the other side is given to read last words.
const LINGER: Duration = Duration::from_millis(500);

/// A connected stream, encrypted or not.
#[derive(Debug)]
pub enum Stream {
    /// As it is.
    Plain(Socket),
    /// Within TLS.
    Encrypted(Box<TlsStream<Socket>>),
}

/// A connected socket, real or simulated.
#[derive(Debug)]
pub enum Socket {
    /// Of this machine.
    Real(TcpStream),
    /// Of a simulated one.
    Simulated(Box<dyn Simulated>),
    /// Between two event loops ([`Detached`]).
    Away,
}

/// A listening socket, real or simulated.
pub struct Listener(Either<TcpListener, Box<dyn Accept>>);

/// A simulated network, and its time.
pub trait World: Sync {
    /// The wall clock of the host that asks, since 1970; `None` outside of the simulation.
    fn wall(&self) -> Option<Duration>;
    /// Connects to `host:port`.
    fn connect<'a>(&self, address: &'a str) -> Soon<'a, Box<dyn Simulated>>;
    /// Listens on `host:port`.
    fn bind<'a>(&self, address: &'a str) -> Soon<'a, Box<dyn Accept>>;
}

/// A simulated stream.
pub trait Simulated: AsyncRead + AsyncWrite + fmt::Debug + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + fmt::Debug + Send + Unpin> Simulated for T {}

/// A simulated listening socket.
pub trait Accept: Send + Sync {
    /// The next connection and where it comes from.
    fn accept(&self) -> Soon<'_, (Box<dyn Simulated>, SocketAddr)>;
    /// The address it listens on.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// What a simulated network answers.
pub type Soon<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

static WORLD: OnceLock<&'static dyn World> = OnceLock::new();

/// Puts a world beside the real one, for the whole process. Only the first counts.
pub fn simulate(world: &'static dyn World) {
    WORLD.get_or_init(|| world);
}

/// The simulated world that the caller is in.
pub fn simulated() -> Option<&'static dyn World> {
    WORLD.get().copied().filter(|world| world.wall().is_some())
}

/// The wall clock of the host that the caller is on, since 1970.
pub fn wall() -> Duration {
    let simulated = simulated().and_then(World::wall);
    simulated.unwrap_or_else(|| SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Ends a connection, and waits a moment until the other side has, too: with unread bytes a close would take the last words with it.
pub async fn hang_up(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    let ended = async {
        stream.shutdown().await?;
        tokio::io::copy(stream, &mut tokio::io::sink()).await
    };
    // Who does not close has had his time.
    _ = tokio::time::timeout(LINGER, ended).await;
}

/// Connects to `host:port`, resolving the name anew.
pub async fn connect(address: &str) -> io::Result<Stream> {
    if let Some(world) = simulated() {
        return world.connect(address).await.map(|stream| Stream::Plain(Socket::Simulated(stream)));
    }
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream.into())
}

/// Lets more callers wait at a listening socket than the usual 128: who finds no room tries again only after a second.
#[cfg(feature = "server")]
pub fn roomy<L: std::os::fd::AsFd>(listener: L) -> io::Result<L> {
    rustix::net::listen(&listener, 1024)?;
    Ok(listener)
}

impl Listener {
    /// Listens on `host:port`.
    pub async fn bind(address: &str) -> io::Result<Listener> {
        Ok(Listener(match simulated() {
            Some(world) => Either::Right(world.bind(address).await?),
            None => {
                let real = TcpListener::bind(address).await?;
                #[cfg(feature = "server")]
                let real = roomy(real)?;
                Either::Left(real)
            }
        }))
    }

    /// The next connection and where it comes from.
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        match &self.0 {
            Either::Left(real) => {
                let (stream, from) = real.accept().await?;
                stream.set_nodelay(true)?;
                Ok((stream.into(), from))
            }
            Either::Right(simulated) => {
                let (stream, from) = simulated.accept().await?;
                Ok((Stream::Plain(Socket::Simulated(stream)), from))
            }
        }
    }

    /// Takes it off the event loop that it was made on. What is answered puts it on the one that is running.
    pub fn detach(self) -> impl FnOnce() -> io::Result<Listener> + Send {
        let away = match self.0 {
            Either::Left(real) => Either::Left(real.into_std()),
            Either::Right(simulated) => Either::Right(simulated),
        };
        move || match away {
            Either::Left(real) => Ok(Listener(Either::Left(TcpListener::from_std(real?)?))),
            Either::Right(simulated) => Ok(Listener(Either::Right(simulated))),
        }
    }

    /// The address it listens on.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Either::Left(real) => real.local_addr(),
            Either::Right(simulated) => simulated.local_addr(),
        }
    }
}

/// A stream between two event loops.
pub struct Detached {
    stream: Stream,
    /// What was taken out of it, if it is real.
    socket: Option<std::net::TcpStream>,
}

/// Takes a stream off the event loop that it was made on.
pub fn detach(mut stream: Stream) -> io::Result<Detached> {
    let socket = match mem::replace(stream.socket(), Socket::Away) {
        Socket::Real(real) => Some(real.into_std()?),
        other => {
            *stream.socket() = other;
            None
        }
    };
    Ok(Detached { stream, socket })
}

impl Detached {
    /// Puts it on the event loop that is running.
    pub fn attach(mut self) -> io::Result<Stream> {
        if let Some(real) = self.socket {
            *self.stream.socket() = Socket::Real(TcpStream::from_std(real)?);
        }
        Ok(self.stream)
    }
}

impl From<TcpStream> for Stream {
    fn from(stream: TcpStream) -> Stream {
        Stream::Plain(Socket::Real(stream))
    }
}

impl Socket {
    /// Waits for the first byte and leaves it to be read; `None` if the connection ends before.
    pub(super) async fn peek(self) -> io::Result<(Option<u8>, Socket)> {
        if let Socket::Real(real) = &self {
            let mut first = [0];
            let has_come = real.peek(&mut first).await? == 1;
            return Ok((has_come.then_some(first[0]), self));
        }
        let mut buffered = BufReader::new(self);
        let first = buffered.fill_buf().await?.first().copied();
        Ok((first, Socket::Simulated(Box::new(buffered))))
    }
}

impl Stream {
    /// Whether nobody on a network can read along: it is encrypted, or stays on this machine.
    pub fn is_private(&self) -> bool {
        matches!(self, Stream::Encrypted(_)) || self.peer().is_some_and(|peer| peer.ip().is_loopback())
    }

    /// Where the other end is, if that is a real one and still there.
    pub fn peer(&self) -> Option<SocketAddr> {
        let socket = match self {
            Stream::Plain(socket) => socket,
            Stream::Encrypted(encrypted) => encrypted.get_ref().0,
        };
        if let Socket::Real(real) = socket { real.peer_addr().ok() } else { None }
    }

    fn socket(&mut self) -> &mut Socket {
        match self {
            Stream::Plain(socket) => socket,
            Stream::Encrypted(encrypted) => encrypted.get_mut().0,
        }
    }
}

/// Does the same with whatever a socket is.
macro_rules! with_socket {
    ($socket:expr, $io:ident => $done:expr) => {
        match $socket.get_mut() {
            Socket::Real(real) => {
                let $io = Pin::new(real);
                $done
            }
            Socket::Simulated(simulated) => {
                let $io = Pin::new(simulated);
                $done
            }
            Socket::Away => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    };
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        with_socket!(self, io => io.poll_read(cx, into))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        with_socket!(self, io => io.poll_write(cx, bytes))
    }

    /// TLS hands over its records so: one system call for all of them.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        with_socket!(self, io => io.poll_write_vectored(cx, pieces))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_socket!(self, io => io.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_socket!(self, io => io.poll_shutdown(cx))
    }
}

/// Does the same with a stream, encrypted or not.
macro_rules! with_stream {
    ($stream:expr, $io:ident => $done:expr) => {
        match $stream.get_mut() {
            Stream::Plain(socket) => {
                let $io = Pin::new(socket);
                $done
            }
            Stream::Encrypted(encrypted) => {
                let $io = Pin::new(&mut **encrypted);
                $done.map_err(tls::explain)
            }
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match with_stream!(self, io => io.poll_read(cx, into)) {
            // Many programs close without the goodbye of TLS. All that is spoken here tells by itself whether it is whole.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => read,
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        with_stream!(self, io => io.poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_stream!(self, io => io.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_stream!(self, io => io.poll_shutdown(cx))
    }
}
