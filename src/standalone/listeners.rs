//! The sockets of Redis clients. They stay bound while the node restarts within its process.

use std::fs::{self, Permissions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use kv_wire::net::{Accept, Listener, Simulated, Soon};
use kv_wire::peer::RedisPorts;
use kv_wire::tls::{ClientAuthentication, ForeignTls};
use socket2::{Domain, SockAddr, Socket, Type};

use super::error::{Result, in_file};
use super::options::{Options, TlsOptions};

const BACKLOG: i32 = 1024;

pub struct Listeners {
    tcp: Vec<(TcpListener, Option<ForeignTls>)>,
    unix: Option<(UnixListener, PathBuf)>,
}

impl Listeners {
    pub fn bind(options: &Options) -> Result<Listeners> {
        let tls = (options.tls.port > 0).then(|| load_tls(&options.tls)).transpose()?;
        let mut listeners = Listeners { tcp: vec![], unix: None };
        for (port, tls) in [(options.port, None), (options.tls.port, tls)] {
            for host in options.bind.iter().filter(|_| port > 0) {
                let is_optional = host.starts_with('-');
                let host = host.trim_start_matches('-');
                match bind_tcp(host, port) {
                    Ok(listener) => listeners.tcp.push((listener, tls.clone())),
                    Err(error) if is_optional && error.kind() != io::ErrorKind::AddrInUse => {}
                    Err(error) => {
                        return Err(format!("cannot listen on {host}:{port}: {error}; change bind or the port"));
                    }
                }
            }
        }
        listeners.tcp.sort_by_key(|(_, tls)| tls.is_some() != options.tls.is_advertised);
        if let Some(path) = &options.unix_socket {
            listeners.unix = Some((bind_unix(path, options.unix_socket_mode).map_err(in_file(path))?, path.clone()));
        }
        if listeners.tcp.is_empty() && listeners.unix.is_none() {
            return Err("the server would listen nowhere; set port, tls-port or unixsocket".into());
        }
        Ok(listeners)
    }

    /// The address for those Sentinel and Cluster clients whose own kind of port is not known.
    pub fn address(&self) -> Option<SocketAddr> {
        let addresses = self.tcp.iter().filter_map(|(listener, _)| listener.local_addr().ok());
        addresses.min_by_key(|address| address.ip().is_loopback())
    }

    pub fn ports(&self) -> RedisPorts {
        let port = |has_tls: bool| {
            let (listener, _) = self.tcp.iter().find(|(_, tls)| tls.is_some() == has_tls)?;
            Some(listener.local_addr().ok()?.port())
        };
        RedisPorts { plain: port(false), tls: port(true) }
    }

    /// Registers copies with the current event loop.
    pub fn register(&self) -> io::Result<Vec<(Listener, Option<ForeignTls>)>> {
        let mut all = vec![];
        for (listener, tls) in &self.tcp {
            all.push((tokio::net::TcpListener::from_std(listener.try_clone()?)?.into(), tls.clone()));
        }
        if let Some((listener, _)) = &self.unix {
            let acceptor: Box<dyn Accept> = Box::new(UnixAcceptor(listener.try_clone()?.try_into()?));
            all.push((acceptor.into(), None));
        }
        Ok(all)
    }
}

impl Drop for Listeners {
    fn drop(&mut self) {
        if let Some((_, path)) = &self.unix {
            _ = fs::remove_file(path);
        }
    }
}

fn bind_tcp(host: &str, port: u16) -> io::Result<TcpListener> {
    let host = match host {
        "*" => "0.0.0.0",
        "::*" => "::",
        host => host,
    };
    let address = (host, port).to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6).ok_or(io::ErrorKind::NotFound)?;
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    listen(socket)
}

fn bind_unix(path: &Path, mode: u32) -> io::Result<UnixListener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    if is_socket && UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        fs::remove_file(path)?;
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(path)?)?;
    // No client can connect before the socket listens.
    if mode > 0 {
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    listen(socket)
}

fn listen<L: From<Socket>>(socket: Socket) -> io::Result<L> {
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

fn load_tls(options: &TlsOptions) -> Result<ForeignTls> {
    let files = options.certificate.as_ref().zip(options.key.as_ref());
    let (certificate, key) = files.ok_or("tls-port needs tls-cert-file and tls-key-file")?;
    let mut authorities = Vec::from_iter(options.ca_file.clone());
    if let Some(directory) = &options.ca_directory {
        for entry in fs::read_dir(directory).map_err(in_file(directory))? {
            let path = entry.map_err(in_file(directory))?.path();
            // OpenSSL trusts only the links that `openssl rehash` has made.
            if path.extension().is_some_and(|number| number.to_string_lossy().parse::<u8>().is_ok()) {
                authorities.push(path);
            }
        }
    }
    if authorities.is_empty() && options.requires_certificate.is_some() {
        return Err("tls-port needs a CA in tls-ca-cert-file or tls-ca-cert-dir, or else tls-auth-clients no".into());
    }
    let clients = options.requires_certificate.map(|is_required| ClientAuthentication { authorities, is_required });
    ForeignTls::load(certificate, key, clients, options.allows_tls12).map_err(|error| error.to_string())
}

/// Its clients appear as local ones with port 0.
struct UnixAcceptor(tokio::net::UnixListener);

impl Accept for UnixAcceptor {
    fn accept(&self) -> Soon<'_, (Box<dyn Simulated>, SocketAddr)> {
        Box::pin(async {
            let stream: Box<dyn Simulated> = Box::new(self.0.accept().await?.0);
            Ok((stream, self.local_addr()?))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv4Addr::LOCALHOST, 0).into())
    }
}
