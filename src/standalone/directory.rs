//! The directory that takes the place of the RDB file, such as `dump.kv`.
//!
//! | entry | content |
//! |---|---|
//! | `data` | the node's data directory |
//! | `data.store.toml` | the node's record of the store that belongs there |
//! | `certs` | a CA and certificates, as from `kv-cli certs` |
//! | `node.toml`, `cluster.toml` | written at each start, also for `kv-cli --config` and `kv-server salvage` |
//! | `behavior` | `redis`, unless the files of Redis are still those that release 0.1.6 never updated |
//! | `dumps.json` | the dumps and AOFs that the store has loaded or written |
//! | `loading` | exists from before a new store starts until its dump is loaded |
//! | `replaced`, `replaced.2`, ... | the stores that a later load has replaced |
//! | `maxmemory`, `notify-keyspace-events`, `users` | the directives that were last applied to the cluster |
//! | `requirepass` | a digest of the password that `CONFIG SET` has set since the last start |
//! | `maxmemory-agreed` | the last directives that were also the cluster's limit |

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{self, Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv_config::{Loader, Overrides, Settings, StartMode};
use kv_wire::tls::{Authority, Holder};
use tempfile::{NamedTempFile, TempDir};
use toml::toml;

use super::error::{Result, in_file};
use super::options::Options;

/// The most that the defaults of [`VALUE_BOUNDS`] allow.
const VALUE_BYTES_MAX: i64 = 64 << 20;
/// A transaction may take a quarter of it, which must hold the largest value with its key and its command.
const MESSAGE_BYTES_MAX: i64 = 4 * (VALUE_BYTES_MAX + (1 << 20));
/// The keys that must not be less than the size of a value.
const VALUE_BOUNDS: [&str; 3] =
    ["limits.message_bytes_max", "limits.link_queue_bytes_max", "limits.disk_queue_bytes_max"];

pub const STORE_RECORD: &str = "data.store.toml";
pub const BEHAVIOR: &str = "behavior";
const MIGRATED: &str = "redis";
const CLUSTER: &str = "redis";
/// The certificates must work unattended for as long as the data exists.
const VALIDITY: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
const GENERATED: &str = "# `kv-server redis` replaces this file at each start. Use its directive kv-set instead.\n";

pub struct Directory {
    pub path: PathBuf,
    _lock: File,
    /// Holds the certificates and the configuration of a node that runs in memory.
    scratch: Option<TempDir>,
}

impl Directory {
    pub fn lock(options: &Options) -> Result<Directory> {
        let dump = options.dump.to_string_lossy();
        let name = format!("{}.kv", dump.strip_suffix(".rdb").unwrap_or(&dump));
        let path = path::absolute(name).map_err(in_file(&options.dir))?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&path).and_then(|()| sync(Path::new(".")));
        match created {
            Ok(()) => Directory::lock_at(path, None),
            Err(error) if is_read_only(&error) && options.persistence.is_disabled() && options.join.is_empty() => {
                let scratch = create_scratch()?;
                Directory::lock_at(scratch.path().into(), Some(scratch))
            }
            Err(error) => Err(format!(
                "cannot create {}: {error}; choose another --dir, or run in memory with save \"\" and appendonly no",
                path.display()
            )),
        }
    }

    fn lock_at(path: PathBuf, scratch: Option<TempDir>) -> Result<Directory> {
        let lock = File::create(path.join("lock")).map_err(in_file(&path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Directory { path, _lock: lock, scratch }),
            Err(TryLockError::WouldBlock) => {
                Err(in_file(&path)("another server uses it; give each its own --dir or --dbfilename"))
            }
            Err(error) => Err(in_file(&path)(error)),
        }
    }

    pub fn is_in_memory(&self) -> bool {
        self.scratch.is_some()
    }

    /// False for a directory of release 0.1.6, also if 0.1.7 has used it without writing dumps.
    pub fn is_migrated(&self) -> Result<bool> {
        Ok(self.read(BEHAVIOR)?.is_some_and(|text| text.trim() == MIGRATED))
    }

    pub fn mark_as_migrated(&self) -> Result<()> {
        self.write(BEHAVIOR, MIGRATED)
    }

    pub fn data(&self) -> PathBuf {
        self.path.join("data")
    }

    pub fn has_store(&self) -> Result<bool> {
        fs::exists(self.data().join("store.toml")).map_err(in_file(&self.data()))
    }

    /// How often a node has opened the store.
    pub fn store_starts(&self) -> Result<i64> {
        const FILE: &str = "data/store.toml";
        if self.read(FILE)?.is_none() {
            return Ok(0);
        }
        let starts = self.value_in(FILE, "start").and_then(|starts| starts.as_integer());
        starts.ok_or_else(|| in_file(&self.path.join(FILE))("it is damaged; restore it, or move the data away"))
    }

    pub fn admin_certificate(&self) -> PathBuf {
        self.path.join("certs/admin.pem")
    }

    pub fn certificate_advice(&self) -> String {
        format!(
            "The data is not affected. If this is the only node, move {} away; the next start creates new \
             certificates. Otherwise copy the file from another node.",
            self.path.join("certs").display()
        )
    }

    /// Keeps `kv-cli` away from a partly loaded dump, which an interruption would discard.
    pub fn hidden_certificate(&self) -> PathBuf {
        self.path.join("certs/.loading.pem")
    }

    pub fn hide_certificate(&self) -> Result<()> {
        rename_if_exists(&self.admin_certificate(), &self.hidden_certificate())
    }

    pub fn publish_certificate(&self) -> Result<()> {
        // An operator has copied this one from the cluster, after a start that was interrupted.
        if self.admin_certificate().exists() {
            return Ok(());
        }
        rename_if_exists(&self.hidden_certificate(), &self.admin_certificate())
    }

    pub fn read(&self, name: &str) -> Result<Option<String>> {
        let path = self.path.join(name);
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(in_file(&path)(error)),
            // The caller knows what to advise for a damaged file.
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        }
    }

    /// Atomic and durable. Needs no disk space if the file has this text already.
    pub fn write(&self, name: &str, text: &str) -> Result<()> {
        if self.read(name).is_ok_and(|known| known.as_deref() == Some(text)) {
            return Ok(());
        }
        write(&self.path, name, text).and_then(|()| sync(&self.path)).map_err(in_file(&self.path.join(name)))
    }

    pub fn remove(&self, name: &str) -> Result<()> {
        let path = self.path.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.and_then(|()| sync(&self.path)).map_err(in_file(&path)),
        }
    }

    pub fn prepare(&self, options: &Options) -> Result<()> {
        let id = self.value_in(STORE_RECORD, "node").and_then(|id| id.as_integer());
        if let Some(id) = id.filter(|id| *id != 1 && options.join.is_empty()) {
            return Err(in_file(&self.path)(format!("it belongs to node {id} of a cluster; start it with --kv-join")));
        }
        let certificates = self.path.join("certs");
        if !fs::exists(&certificates).map_err(in_file(&certificates))? {
            if !options.join.is_empty() {
                return Err(in_file(&certificates)(
                    "kv-join needs a copy of this directory from the first node. If this is the first node, start it \
                     once without kv-join",
                ));
            }
            self.create_certificates(&certificates).map_err(in_file(&certificates))?;
        }
        self.write_files(options)
    }

    pub fn settings(&self, options: &Options, redis_address: Option<SocketAddr>) -> Result<Settings> {
        let mut loader = Loader::new(&Overrides { new_disk: options.has_new_disk, ..Overrides::default() });
        for (key, value) in &options.keys {
            loader.set(key, value, "kv-set");
        }
        let file = self.path.join("node.toml");
        let mut settings = loader.load(StartMode::File(&file)).map_err(|error| error.to_string())?;
        let is_advertised = options.key("advertise").is_some();
        settings.node.resp.listen = redis_address.map(|address| address.to_string());
        settings.cluster.coordination.is_address_new =
            options.listen.is_none() && !is_advertised && !options.has_new_disk;
        Ok(settings)
    }

    fn write_files(&self, options: &Options) -> Result<()> {
        let listen = options.listen.clone().map_or_else(|| self.native_address(), Ok)?;
        let mut node = toml! {
            listen = (listen.as_str())
            data_dir = "data"
            tls = "certs/node1.pem"
            arbiters = 1
        };
        if let Some(http) = &options.http {
            node.insert("http".into(), toml! { listen = (http.as_str()) }.into());
        }
        if self.is_in_memory() {
            node.insert("storage".into(), toml! { engine = "memory" }.into());
        }
        if options.join.is_empty() {
            let advertised = options.key("advertise");
            let mut cluster = toml! {
                name = CLUSTER
                replication = 1
                coordination = { bootstrap = true }
                nodes = [{ id = 1, address = (advertised.unwrap_or(&listen).as_str()) }]
            };
            configure_files(options, &mut node, Some(&mut cluster));
            self.write("cluster.toml", &format!("{GENERATED}{cluster}"))?;
            node.insert("cluster".into(), "cluster.toml".into());
            node.insert("id".into(), 1.into());
        } else {
            configure_files(options, &mut node, None);
            node.insert("join".into(), options.join.clone().into());
        }
        self.write("node.toml", &format!("{GENERATED}{node}"))
    }

    fn value_in(&self, file: &str, key: &str) -> Option<toml::Value> {
        self.read(file).ok()??.parse::<toml::Table>().ok()?.remove(key)
    }

    /// That of the last start if it is free, or else any local port.
    fn native_address(&self) -> Result<String> {
        let last = self.value_in("node.toml", "listen");
        if let Some(last) = last.as_ref().and_then(toml::Value::as_str).filter(|last| TcpListener::bind(last).is_ok()) {
            return Ok(last.into());
        }
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        free.map(|address| address.to_string()).map_err(|error| format!("no local port: {error}; set kv-listen"))
    }

    fn create_certificates(&self, path: &Path) -> io::Result<()> {
        let valid = UNIX_EPOCH..SystemTime::now() + VALIDITY;
        let authority = Authority::new(valid.clone()).map_err(io::Error::other)?;
        let node = Holder::node(CLUSTER, &["localhost".into(), "127.0.0.1".into()]);
        let staging = TempDir::new_in(&self.path)?;
        write(staging.path(), "ca.key", &authority.key)?;
        write(staging.path(), "ca.crt", &authority.believed)?;
        for (name, holder) in [("node1.pem", node), ("admin.pem", Holder::admin(CLUSTER))] {
            write(staging.path(), name, &authority.issue(&holder, valid.clone()).map_err(io::Error::other)?)?;
        }
        sync(staging.path())?;
        fs::rename(staging.keep(), path)
    }
}

fn is_read_only(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied)
}

/// A container with a read-only file system still has `/dev/shm`.
fn create_scratch() -> Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("kv-server-").permissions(Permissions::from_mode(0o700));
    let created = builder.tempdir().or_else(|_| builder.tempdir_in("/dev/shm"));
    created.map_err(|error| format!("cannot store the node's certificates: {error}; set TMPDIR to a writable folder"))
}

/// Only the owner can read the file.
fn write(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file.persist(directory.join(name)).map(drop)?)
}

fn rename_if_exists(from: &Path, to: &Path) -> Result<()> {
    if from.exists() { fs::rename(from, to).map_err(in_file(from)) } else { Ok(()) }
}

pub fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// The keys of the node file and of the cluster file that follow from the directives.
fn configure_files(options: &Options, node: &mut toml::Table, cluster: Option<&mut toml::Table>) {
    node.insert("resp".into(), toml::Table::from_iter([("databases".into(), options.memory.databases.into())]).into());
    let mut bounds = VALUE_BOUNDS.into_iter().filter_map(|key| options.key(key));
    if bounds.all(|bytes| bytes.parse::<i64>().is_ok_and(|bytes| bytes >= VALUE_BYTES_MAX)) {
        let limits = toml::toml! {
            object_bytes_max = VALUE_BYTES_MAX
            message_bytes_max = MESSAGE_BYTES_MAX
        };
        node.insert("limits".into(), limits.into());
    }
    let Some(cluster) = cluster else { return };
    cluster.insert("transactional_databases".into(), true.into());
}
