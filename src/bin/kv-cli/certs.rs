//! `kv-cli certs`: an authority of the cluster's own, and a certificate for each node, whoever looks after them, and programs.
//!
//! The folder is all that is remembered: what is made anew is made for whom the file was before.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use kv::client::Client;
use kv::core::access::{BadChange, is_name};
use kv::wire::report::Inspect;
use kv::wire::servers::split_address;
use kv::wire::tls::{self, Authority, Holder, Tls};
use rustls::pki_types::ServerName;
use serde_json::json;

use crate::cluster::{Named, Where, quoted};
use crate::exit::{CliError, Exit};
use crate::options;
use crate::output::Output;
use crate::status::{ask_all, trouble};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The clocks of machines that are to believe a new certificate may be behind.
const CLOCKS: Duration = DAY;
/// An authority's time, in days: it is replaced on every machine.
const AUTHORITY_DAYS: u32 = 3650;
/// Who calls a node by one of these may call it by any.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

const KEY: &str = "ca.key";
const BELIEVED: &str = "ca.crt";
/// There between the two steps to another authority.
const VOUCHED: &str = "ca-vouched.crt";
const ADMIN: &str = "admin.pem";

const HELP: &str = "\
Files that are there are kept, so after a node was added to the file the same command makes what is missing.

Examples:
  kv-cli certs --config cluster.toml
      For the nodes of that file, and admin.pem for kv-cli, in the folder certs.
  kv-cli certs --config cluster.toml --node db4 --client web
      Also for a node that joins later, at db4, and for programs of the user web.
  kv-cli certs --config cluster.toml --renew
      All anew, by the same authority. Nodes take a file that is replaced at once, while they run.
  kv-cli certs --config cluster.toml --new-authority
      The first of two steps to another authority; it says what comes next.";

/// Make the certificates of a cluster: its links are encrypted, and only users come in
#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub struct Certs {
    /// Where they are written
    #[arg(long, value_name = "FOLDER", default_value = "certs", value_parser = options::path())]
    dir: PathBuf,
    /// A name or an IP address of a node that is not in the file
    #[arg(long, value_name = "HOST", value_parser = host)]
    node: Vec<String>,
    /// One more name or IP address for all nodes, such as a load balancer's
    #[arg(long, value_name = "HOST", value_parser = host)]
    host: Vec<String>,
    /// A user who is to come by a certificate, NAME.pem
    #[arg(long, value_name = "NAME")]
    client: Vec<String>,
    /// How long they are valid
    #[arg(long, value_name = "DAYS", default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Replace those that are there
    #[arg(long, group = "anew")]
    renew: bool,
    /// Step 1: all anew by another authority, in files that go with the old ones
    #[arg(long, group = "anew")]
    new_authority: bool,
    /// Step 2, when all have the files of step 1: all anew, believing the old authority no more
    #[arg(long, group = "anew")]
    retire_authority: bool,
    /// Take step 2 without asking the nodes whether they have taken step 1
    #[arg(long, requires = "retire_authority")]
    force: bool,
}

fn host(text: &str) -> Result<String, &'static str> {
    let name = ServerName::try_from(text.trim_matches(['[', ']']));
    name.map(|name| name.to_str().to_lowercase()).map_err(|_| "give a host's name or an IP address, without a port")
}

impl Certs {
    /// Makes them.
    pub async fn run(self, at: &Where, output: &mut Output) -> Result<Exit, CliError> {
        let cluster = at.named()?;
        fs::create_dir_all(&self.dir).map_err(|error| wrong(&self.dir, error))?;
        let (is_first, there) = (!self.dir.join(BELIEVED).exists(), self.there()?);
        let changes_authority = is_first || self.new_authority || self.retire_authority;
        let mut wanted = self.wanted(&cluster, there.clone())?;
        wanted.retain(|file, holder| changes_authority || self.renew || there.get(file) != Some(holder));
        if wanted.is_empty() {
            self.tell(&[], &wanted, at, output);
            return Ok(Exit::Done);
        }
        let authority = self.authority(&cluster).await?;
        let mut files = vec![];
        if changes_authority {
            files.extend(
                [(VOUCHED, &authority.vouched), (KEY, &authority.key), (BELIEVED, &authority.believed)]
                    .map(|(file, text)| (file, text.clone())),
            );
            files.retain(|(_, text)| !text.is_empty());
        }
        for (file, holder) in &wanted {
            files.push((file, authority.issue(holder, valid(self.days)).map_err(refused)?));
        }
        let made = self.write(&files)?;
        if self.retire_authority {
            fs::remove_file(self.dir.join(VOUCHED)).map_err(|error| wrong(&self.dir.join(VOUCHED), error))?;
        }
        self.tell(&made, &wanted, at, output);
        Ok(Exit::Done)
    }

    /// Whose the files of the folder are.
    fn there(&self) -> Result<BTreeMap<String, Holder>, CliError> {
        let entries = fs::read_dir(&self.dir).map_err(|error| wrong(&self.dir, error))?;
        let files = entries
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter(|file| file.ends_with(".pem"));
        Ok(files.filter_map(|file| Tls::new(self.dir.join(&file)).holder().map(|holder| (file, holder))).collect())
    }

    /// Those, with what the cluster's file and the options add.
    fn wanted(
        &self,
        cluster: &Named,
        mut files: BTreeMap<String, Holder>,
    ) -> Result<BTreeMap<String, Holder>, CliError> {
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
            let hosts = if LOOPBACK.contains(&&*host) { LOOPBACK.map(String::from).into() } else { vec![host] };
            named.push((file, Holder::node(&cluster.name, &hosts)));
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
            // Whoever is given the file must not get more than was meant.
            if kind(known) != kind(&holder) {
                return Err(wrong(
                    &self.dir.join(file),
                    "it is somebody else's, or of another cluster; take another name or --dir, or delete it",
                ));
            }
            add(&mut known.aliases, &holder.aliases);
        }
        files.values_mut().filter(|holder| holder.is_node(None)).for_each(|node| add(&mut node.aliases, &self.host));
        Ok(files)
    }

    /// The one that signs now.
    async fn authority(&self, cluster: &Named) -> Result<Authority, CliError> {
        let [key, believed, vouched] = [KEY, BELIEVED, VOUCHED].map(|file| self.dir.join(file));
        let read = |path: &Path| tls::read(path).map_err(|error| wrong(path, error));
        if !key.exists() {
            // A new one would make files that no running node believes.
            if believed.exists()
                || self.renew
                || self.new_authority
                || self.retire_authority
                || !self.there()?.is_empty()
            {
                return Err(wrong(
                    &key,
                    "it is not there: put it there, name its folder with --dir, or begin anew in an empty one",
                ));
            }
            return Authority::new(valid(AUTHORITY_DAYS)).map_err(refused);
        }
        let is_between = vouched.exists();
        let vouched = if is_between { read(&vouched)? } else { String::new() };
        let mut authority = Authority { key: read(&key)?, believed: read(&believed)?, vouched };
        if !authority.has_its_key() {
            return Err(wrong(&key, "it is not the key of the first certificate in ca.crt"));
        }
        match (self.new_authority, self.retire_authority, is_between) {
            (true, _, true) => {
                Err(CliError::Usage("step 1 was taken: give out its files, then --retire-authority".into()))
            }
            (true, _, false) => authority.successor(valid(AUTHORITY_DAYS)).map_err(refused),
            (_, true, false) => Err(CliError::Usage("there is no old authority: step 1 is --new-authority".into())),
            (_, true, true) => {
                authority.retire();
                if !self.force {
                    self.try_out(&authority, cluster).await?;
                }
                Ok(authority)
            }
            _ => Ok(authority),
        }
    }

    /// Makes sure that every member goes with a file that knows this authority alone.
    async fn try_out(&self, authority: &Authority, cluster: &Named) -> Result<(), CliError> {
        let text = authority.issue(&Holder::admin(&cluster.name), valid(1)).map_err(refused)?;
        let file = tempfile::NamedTempFile::new_in(&self.dir).and_then(|file| fs::write(&file, text).map(|()| file));
        let file = file.map_err(|error| wrong(&self.dir, error))?;
        let client = Client::builder().servers(cluster.nodes.iter().map(|(_, address)| address)).cluster(&cluster.name);
        let troubles: Vec<String> = match client.tls(file.path()).connect().await {
            Ok(client) => {
                let failed = ask_all(&client, Inspect::Status).await?.into_iter().filter(|(_, told)| told.is_err());
                failed.map(|(member, told)| format!("node {}: {}", member.node, trouble(&told))).collect()
            }
            Err(error) => vec![error.to_string()],
        };
        match troubles.is_empty() {
            true => Ok(()),
            false => Err(CliError::Usage(format!(
                "not all nodes are seen to have their files of step 1; nothing was changed\n  {}\n\
                 Give them out first. If the nodes cannot be reached from here and you are sure: --force",
                troubles.join("\n  ")
            ))),
        }
    }

    /// Writes all beside their places first, so that a full disk leaves the folder as it was. Keys are for the owner alone.
    fn write(&self, files: &[(&str, String)]) -> Result<Vec<PathBuf>, CliError> {
        let beside = |file| self.dir.join(format!("{file}.new"));
        for (file, text) in files {
            let written = || -> io::Result<()> {
                let _ = fs::remove_file(beside(file));
                let mode = if file.ends_with(".crt") { 0o644 } else { 0o600 };
                let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(beside(file))?;
                file.write_all(text.as_bytes())?;
                file.sync_all()
            };
            written().map_err(|error| wrong(&beside(file), error))?;
        }
        let placed = files.iter().map(|(file, _)| {
            let path = self.dir.join(file);
            fs::rename(beside(file), &path).map_err(|error| wrong(&path, error)).map(|()| path)
        });
        placed.collect()
    }

    fn tell(&self, made: &[PathBuf], whose: &BTreeMap<String, Holder>, at: &Where, output: &mut Output) {
        if output.is_json() {
            return output.json(&json!({ "made": made, "folder": self.dir }));
        }
        let path = |name: &str| quoted(self.dir.join(name).display().to_string());
        if made.is_empty() {
            return output.line(format_args!("nothing to do: all are in {}; --renew replaces them", path("")));
        }
        made.iter().for_each(|file| output.line(format_args!("made {}", quoted(file.display().to_string()))));
        output.line("");
        let mut next = |what: &str, how: String| output.line(format_args!("{what:<30}{how}"));
        if self.new_authority {
            next("Step 1 of 2", "these go with the old files: give them out in any order".into());
        } else if self.retire_authority {
            next("Step 2 of 2", "who has one of these believes the old authority no more".into());
        }
        if let Some((file, node)) = whose.iter().find(|(_, holder)| holder.is_node(None)) {
            next("To each node its own, as in", format!("scp {} {}:/etc/kv/tls.pem", path(file), quoted(&node.name)));
            if !(self.renew || self.new_authority || self.retire_authority) {
                next("In each node's file", "tls = \"tls.pem\"   instead of insecure = true".into());
            }
        }
        if whose.contains_key(ADMIN) {
            next("For kv-cli", format!("export KV_TLS={}", path(ADMIN)));
        }
        if made.contains(&self.dir.join(BELIEVED)) {
            next("To all other programs", format!("{}, which says whom to believe", path(BELIEVED)));
        }
        self.client.iter().for_each(|user| next("If it is no user yet", format!("kv-cli user add {user} --no-secret")));
        if self.dir.join(VOUCHED).exists() {
            next(
                "When all have theirs, step 2",
                format!("kv-cli certs{} --dir {} --retire-authority", at.as_arguments(None), path("")),
            );
        }
        output.line(format_args!("Keep {} where no node is: who has it makes nodes and administrators.", path(KEY)));
    }
}

fn add(names: &mut Vec<String>, more: &[String]) {
    for name in more {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
}

fn valid(days: u32) -> Range<SystemTime> {
    SystemTime::now() - CLOCKS..SystemTime::now() + days * DAY
}

fn refused(error: rcgen::Error) -> CliError {
    CliError::Usage(format!("a certificate cannot be made so: {error}"))
}

fn wrong(path: &Path, reason: impl ToString) -> CliError {
    CliError::File { path: path.display().to_string(), reason: reason.to_string() }
}
