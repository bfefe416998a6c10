//! MinIO on loopback, behind a proxy that injects faults.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use kv_test_support::http::Http;
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{Process, named_by};
use kv_test_support::wait::{until_listening, until_true};
use kv_testing::free_addresses;
use tempfile::TempDir;

const CREDENTIAL: &str = "kv-tests";

/// Gets a request line, and returns the status and the error code with which to refuse the request.
type Fault = Box<dyn FnMut(&str) -> Option<(u16, &'static str)> + Send>;

/// Has the bucket `backups`.
pub struct S3 {
    endpoint: String,
    fault: Arc<Mutex<Fault>>,
    _server: (Process, TempDir),
}

impl S3 {
    pub async fn start() -> Option<S3> {
        let program = named_by("KV_MINIO")?;
        let (directory, address) = (TempDir::new().unwrap(), free_addresses(1).unwrap().remove(0));
        fs::create_dir_all(directory.path().join("data/backups")).unwrap();
        let mut command = Command::new(program);
        command.args(["server", "data", "--quiet", "--address", &address]).current_dir(&directory);
        command.env_clear().env("HOME", directory.path()).envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
        command.envs([("MINIO_ROOT_USER", CREDENTIAL), ("MINIO_ROOT_PASSWORD", CREDENTIAL)]);
        let server = Process(command.stdout(Stdio::null()).spawn().unwrap());
        until_listening(&address).await;
        let http = Http(address.clone());
        until_true("MinIO is ready", async || http.get("/minio/health/cluster").await.status == 200).await;

        let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", proxy.local_addr().unwrap());
        let fault = Arc::new(Mutex::<Fault>::new(Box::new(|_| None)));
        let s3 = S3 { endpoint, fault: fault.clone(), _server: (server, directory) };
        thread::spawn(move || {
            for client in proxy.incoming().flatten() {
                let (address, fault) = (address.clone(), fault.clone());
                thread::spawn(move || forward(&client, &address, &fault));
            }
        });
        Some(s3)
    }

    pub fn set_fault(&self, fault: impl FnMut(&str) -> Option<(u16, &'static str)> + Send + 'static) {
        *self.fault.lock().unwrap() = Box::new(fault);
    }

    /// None of the caller's AWS or proxy settings apply.
    pub fn cli(&self, nodes: &Nodes, arguments: &str) -> Command {
        let mut command = nodes.cli(&Vec::from_iter(arguments.split(' ')));
        command.env_clear().env("KV_SERVERS", nodes.cluster.server_list()).env("AWS_ENDPOINT_URL", &self.endpoint);
        command.envs([("AWS_ACCESS_KEY_ID", CREDENTIAL), ("AWS_SECRET_ACCESS_KEY", CREDENTIAL)]);
        command
    }
}

/// Serves one request.
fn forward(mut client: &TcpStream, server: &str, fault: &Mutex<Fault>) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    let head = Vec::from_iter((&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let refusal = fault.lock().unwrap()(head.first().ok_or(io::ErrorKind::UnexpectedEof)?);
    if let Some((status, code)) = refusal {
        let body = format!("<Error><Code>{code}</Code><Message>injected</Message></Error>");
        return write!(client, "HTTP/1.1 {status} Error\r\nconnection: close\r\n\r\n{body}");
    }
    let mut server = TcpStream::connect(server)?;
    server.write_all(&[head.join("\r\n").as_bytes(), b"\r\nconnection: close\r\n\r\n", &body].concat())?;
    io::copy(&mut server, &mut client).map(drop)
}
