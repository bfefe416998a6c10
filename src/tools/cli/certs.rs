//! `kv-cli certs`: creates a cluster CA and issues certificates for nodes, the administrator and clients.
//!
//! The output directory is the only state: a renewed certificate keeps the identity found in the file it replaces.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use kv_admin::members::{ask_all, failure_reason};
use kv_cli_runtime::{CliError, Exit, quoted};
use kv_core::access::{BadChange, is_name};
use kv_wire::report::Inspect;
use kv_wire::servers::split_address;
use kv_wire::tls::{self, Authority, Holder, Tls, node_name};
use rustls::pki_types::ServerName;
use serde_json::json;

use crate::connection::{ClusterFile, ConnectOptions};
use crate::options;
use crate::output::Output;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Certificates are backdated by this much, because the clock of a verifying machine may be behind.
const CLOCK_SKEW: Duration = DAY;
/// The CA is long-lived because replacing it touches every machine.
const AUTHORITY_DAYS: u32 = 3650;
/// A certificate for one of these names is valid for all of them.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

const CA_KEY: &str = "ca.key";
const CA_CERT: &str = "ca.crt";
/// The cross-signed CA certificate. Exists only between the two steps of a CA rotation.
const CROSS_CERT: &str = "ca-vouched.crt";
const ADMIN: &str = "admin.pem";

const HELP: &str = "\
Existing files are kept. After adding a node to the cluster file, run the same command to issue its certificate.

Examples:
  kv-cli certs --config cluster.toml
      Write a certificate for each node, and admin.pem for kv-cli, to the directory certs.
  kv-cli certs --config cluster.toml --node db4 --client web
      Also issue certificates for a node that will join at db4 and for the user web.
  kv-cli certs --cluster-name shop --node kv --host kv.example.com
      Without a cluster file: issue kv.pem, which several nodes can share.
  kv-cli certs --config cluster.toml --renew
      Reissue all certificates with the same CA. Running nodes reload a replaced file.
  kv-cli certs --config cluster.toml --new-authority
      Start a two-step CA rotation and print the next step.";

/// Create a CA and certificates for TLS and authentication
#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub struct Certs {
    /// Output directory
    #[arg(long, value_name = "FOLDER", default_value = "certs", value_parser = options::path())]
    dir: PathBuf,
    /// Name of the cluster, instead of --config
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    cluster_name: Option<String>,
    /// Host name or IP address of a node that is not in the cluster file
    #[arg(long, value_name = "HOST", value_parser = host)]
    node: Vec<String>,
    /// Extra host name or IP address for all node certificates, including later ones, such as a load balancer's. It
    /// may start with *.
    #[arg(long, value_name = "HOST", value_parser = host_pattern)]
    host: Vec<String>,
    /// Issue a client certificate for this user, as NAME.pem
    #[arg(long, value_name = "NAME")]
    client: Vec<String>,
    /// Validity period in days
    #[arg(long, value_name = "DAYS", default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Reissue existing certificates
    #[arg(long, group = "reissue")]
    renew: bool,
    /// Start CA rotation: reissue all certificates with a new CA, in files that interoperate with the old ones
    #[arg(long, group = "reissue")]
    new_authority: bool,
    /// Finish CA rotation: write files that trust only the new CA. Deploy the --new-authority files everywhere first
    #[arg(long, group = "reissue")]
    retire_authority: bool,
    /// Finish CA rotation without checking that every node has the --new-authority files
    #[arg(long, requires = "retire_authority")]
    force: bool,
}

fn host(text: &str) -> Result<String, &'static str> {
    let name = ServerName::try_from(text.trim_matches(['[', ']']));
    name.map(|name| name.to_str().to_lowercase()).map_err(|_| "expected a host name or IP address without a port")
}

fn host_pattern(text: &str) -> Result<String, &'static str> {
    text.strip_prefix("*.").map_or_else(|| host(text), |domain| Ok(format!("*.{}", host(domain)?)))
}

impl Certs {
    pub async fn run(self, connection: &ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let cluster = self.cluster(connection)?;
        fs::create_dir_all(&self.dir).map_err(|error| CliError::file(&self.dir, error))?;
        let is_first = !self.dir.join(CA_CERT).exists();
        let existing = self.existing()?;
        let changes_authority = is_first || self.new_authority || self.retire_authority;
        let mut wanted = self.wanted(&cluster, existing.clone())?;
        let shared = shared_hosts(&cluster.name, &wanted);
        wanted.retain(|file, holder| changes_authority || self.renew || existing.get(file) != Some(holder));
        if wanted.is_empty() {
            self.print(&[], &wanted, &shared, connection, output);
            return Ok(Exit::Done);
        }
        let authority = self.authority(&cluster, connection).await?;
        let mut files = vec![];
        if changes_authority {
            files.extend(
                [(CROSS_CERT, &authority.vouched), (CA_KEY, &authority.key), (CA_CERT, &authority.believed)]
                    .map(|(file, text)| (file, text.clone())),
            );
            files.retain(|(_, text)| !text.is_empty());
        }
        for (file, holder) in &wanted {
            files.push((file, authority.issue(holder, validity(self.days)).map_err(certificate_error)?));
        }
        let created = self.write(&files)?;
        if self.retire_authority {
            fs::remove_file(self.dir.join(CROSS_CERT))
                .map_err(|error| CliError::file(&self.dir.join(CROSS_CERT), error))?;
        }
        self.print(&created, &wanted, &shared, connection, output);
        Ok(Exit::Done)
    }

    fn cluster(&self, connection: &ConnectOptions) -> Result<ClusterFile, CliError> {
        match (connection.cluster_file()?, &self.cluster_name) {
            (Some(file), None) => Ok(file),
            (None, Some(name)) => Ok(ClusterFile { name: name.clone(), nodes: vec![] }),
            _ => Err(CliError::Usage(
                "pass either --config with the cluster.toml that lists the nodes, or --cluster-name".into(),
            )),
        }
    }

    /// Returns the identity in each PEM file of the output directory.
    fn existing(&self) -> Result<BTreeMap<String, Holder>, CliError> {
        let entries = fs::read_dir(&self.dir).map_err(|error| CliError::file(&self.dir, error))?;
        let files = entries
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter(|file| file.ends_with(".pem"));
        Ok(files.filter_map(|file| Tls::new(self.dir.join(&file)).holder().map(|holder| (file, holder))).collect())
    }

    /// Adds the identities that the cluster file and the options ask for to `files`.
    fn wanted(
        &self,
        cluster: &ClusterFile,
        mut files: BTreeMap<String, Holder>,
    ) -> Result<BTreeMap<String, Holder>, CliError> {
        let shared = [shared_hosts(&cluster.name, &files), self.host.clone()].concat();
        let mut nodes =
            Vec::from_iter(self.node.iter().map(|host| (format!("{}.pem", host.replace(':', "-")), host.clone())));
        for (id, address) in &cluster.nodes {
            let (name, _) = split_address(address).map_err(|error| CliError::Usage(error.to_string()))?;
            nodes.push((
                format!("node{id}.pem"),
                host(name).map_err(|why| CliError::Usage(format!("{address}: {why}")))?,
            ));
        }
        let mut named = vec![(ADMIN.to_string(), Holder::admin(&cluster.name))];
        for (file, host) in nodes {
            named.push((file, Holder::node(&cluster.name, &own_hosts(&host))));
        }
        for user in &self.client {
            if !is_name(user) {
                return Err(CliError::Usage(format!("--client {}: {}", quoted(user), BadChange::Name)));
            }
            named.push((format!("{user}.pem"), Holder::user(user)));
        }
        let kind = |holder: &Holder| (holder.is_node(None), holder.is_admin(&cluster.name));
        for (file, holder) in named {
            let known = files.entry(file.clone()).or_insert_with(|| holder.clone());
            // Reusing a file of another kind could give its recipient more privileges than intended.
            if kind(known) != kind(&holder) {
                return Err(CliError::file(
                    &self.dir.join(file),
                    "the file belongs to another identity or cluster; use another name or --dir, or delete it",
                ));
            }
            add(&mut known.aliases, &holder.aliases);
        }
        files.values_mut().filter(|holder| holder.is_node(None)).for_each(|node| add(&mut node.aliases, &shared));
        Ok(files)
    }

    /// Loads, creates or rotates the signing CA, as the options require.
    async fn authority(&self, cluster: &ClusterFile, connection: &ConnectOptions) -> Result<Authority, CliError> {
        let [key, believed, vouched] = [CA_KEY, CA_CERT, CROSS_CERT].map(|file| self.dir.join(file));
        let read = |path: &Path| tls::read(path).map_err(|error| CliError::file(path, error));
        if !key.exists() {
            // Running nodes would not trust certificates from a new CA.
            if believed.exists()
                || self.renew
                || self.new_authority
                || self.retire_authority
                || !self.existing()?.is_empty()
            {
                return Err(CliError::file(
                    &key,
                    "the CA key is missing; restore it, select its directory with --dir, or create a new CA in an \
                     empty directory",
                ));
            }
            return Authority::new(validity(AUTHORITY_DAYS)).map_err(certificate_error);
        }
        let is_rotating = vouched.exists();
        let vouched = if is_rotating { read(&vouched)? } else { String::new() };
        let mut authority = Authority { key: read(&key)?, believed: read(&believed)?, vouched };
        if !authority.has_its_key() {
            return Err(CliError::file(&key, "the key does not match the first certificate in ca.crt"));
        }
        match (self.new_authority, self.retire_authority, is_rotating) {
            (true, _, true) => Err(CliError::Usage(
                "a CA rotation is already in progress: deploy its files, then run with --retire-authority".into(),
            )),
            (true, _, false) => authority.successor(validity(AUTHORITY_DAYS)).map_err(certificate_error),
            (_, true, false) => {
                Err(CliError::Usage("no CA rotation is in progress: start one with --new-authority".into()))
            }
            (_, true, true) => {
                authority.retire();
                if !self.force {
                    self.check_rollout(&authority, cluster, connection).await?;
                }
                Ok(authority)
            }
            _ => Ok(authority),
        }
    }

    /// Checks that every member accepts a client that trusts only `authority`.
    async fn check_rollout(
        &self,
        authority: &Authority,
        cluster: &ClusterFile,
        connection: &ConnectOptions,
    ) -> Result<(), CliError> {
        let text = authority.issue(&Holder::admin(&cluster.name), validity(1)).map_err(certificate_error)?;
        let file = tempfile::NamedTempFile::new_in(&self.dir).and_then(|file| fs::write(&file, text).map(|()| file));
        let file = file.map_err(|error| CliError::file(&self.dir, error))?;
        let client = connection.builder(None)?.cluster(&cluster.name);
        let problems: Vec<String> = match client.tls(file.path()).connect().await {
            Ok(client) => {
                let failed =
                    ask_all(&client, Inspect::Status).await?.into_iter().filter(|(_, response)| response.is_err());
                failed
                    .map(|(member, response)| format!("node {}: {}", member.node, failure_reason(&response)))
                    .collect()
            }
            Err(error) => vec![error.to_string()],
        };
        match problems.is_empty() {
            true => Ok(()),
            false => Err(CliError::Usage(format!(
                "cannot confirm that every node has the --new-authority files; nothing was changed\n  {}\nDeploy those \
                 files first. If they are deployed but the nodes are unreachable from here, add --force",
                problems.join("\n  ")
            ))),
        }
    }

    /// Writes temporary files and then renames them, so that a full disk leaves the existing files intact. Files with
    /// private keys get mode 0600.
    fn write(&self, files: &[(&str, String)]) -> Result<Vec<PathBuf>, CliError> {
        let temporary = |file| self.dir.join(format!("{file}.new"));
        for (file, text) in files {
            let written = || -> io::Result<()> {
                let _ = fs::remove_file(temporary(file));
                let mode = if file.ends_with(".crt") { 0o644 } else { 0o600 };
                let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(temporary(file))?;
                file.write_all(text.as_bytes())?;
                file.sync_all()
            };
            written().map_err(|error| CliError::file(&temporary(file), error))?;
        }
        let placed = files.iter().map(|(file, _)| {
            let path = self.dir.join(file);
            fs::rename(temporary(file), &path).map_err(|error| CliError::file(&path, error)).map(|()| path)
        });
        placed.collect()
    }

    fn print(
        &self,
        created: &[PathBuf],
        holders: &BTreeMap<String, Holder>,
        shared_hosts: &[String],
        connection: &ConnectOptions,
        output: &mut Output,
    ) {
        if output.is_json() {
            return output.json(&json!({ "made": created, "folder": self.dir }));
        }
        let path = |name: &str| quoted(self.dir.join(name).display().to_string());
        if created.is_empty() {
            return output
                .line(format_args!("nothing to do: all certificates exist in {}; --renew reissues them", path("")));
        }
        created.iter().for_each(|file| output.line(format_args!("created {}", quoted(file.display().to_string()))));
        output.line("");
        let mut next = |what: &str, how: String| output.line(format_args!("{what:<30}{how}"));
        if self.new_authority {
            next(
                "CA rotation, step 1 of 2",
                "deploy these files in any order; they interoperate with the old ones".into(),
            );
        } else if self.retire_authority {
            next("CA rotation, step 2 of 2", "these files no longer trust the old CA".into());
        }
        if let Some((file, node)) = holders.iter().find(|(_, holder)| holder.is_node(None)) {
            if !shared_hosts.is_empty() {
                next("Each node's file also names", shared_hosts.join(", "));
            }
            next("Copy each node's file, e.g.", format!("scp {} {}:/etc/kv/tls.pem", path(file), quoted(&node.name)));
            if !(self.renew || self.new_authority || self.retire_authority) {
                next("In each node's configuration", "tls = \"tls.pem\"   instead of insecure = true".into());
            }
        }
        if holders.contains_key(ADMIN) {
            next("For kv-cli", format!("export KV_TLS={}", path(ADMIN)));
        }
        if created.contains(&self.dir.join(CA_CERT)) {
            next("For other clients", format!("{}, the CA certificate to trust", path(CA_CERT)));
        }
        self.client
            .iter()
            .for_each(|user| next("If the user does not exist", format!("kv-cli user add {user} --no-secret")));
        if self.dir.join(CROSS_CERT).exists() {
            let name =
                self.cluster_name.as_ref().map_or_else(String::new, |name| format!(" --cluster-name {}", quoted(name)));
            next(
                "After deploying, run step 2",
                format!("kv-cli certs{}{name} --dir {} --retire-authority", connection.as_arguments(None), path("")),
            );
        }
        output.line(format_args!(
            "Do not store {} on a node. Anyone who has it can issue node and administrator certificates.",
            path(CA_KEY)
        ));
    }
}

/// The names that a node certificate has because of the node's own host.
fn own_hosts(host: &str) -> Vec<String> {
    if LOOPBACK.contains(&host) { LOOPBACK.map(String::from).into() } else { vec![host.into()] }
}

/// The names that `--host` has added: every node certificate has them, and at least one is for another host.
fn shared_hosts(cluster: &str, files: &BTreeMap<String, Holder>) -> Vec<String> {
    let nodes: Vec<&Holder> = files.values().filter(|holder| holder.is_node(Some(cluster))).collect();
    let is_shared = |name: &&String| {
        ![node_name(None), node_name(Some(cluster))].contains(name)
            && nodes.iter().all(|node| node.aliases.contains(name))
            && nodes.iter().any(|node| !own_hosts(&node.name).contains(name))
    };
    nodes.iter().take(1).flat_map(|node| &node.aliases).filter(is_shared).cloned().collect()
}

fn add(names: &mut Vec<String>, more: &[String]) {
    for name in more {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
}

fn validity(days: u32) -> Range<SystemTime> {
    SystemTime::now() - CLOCK_SKEW..SystemTime::now() + days * DAY
}

fn certificate_error(error: rcgen::Error) -> CliError {
    CliError::Usage(format!("cannot create the certificate: {error}"))
}
