//! Loads the only replica of a bucket without using its log, and imports pages of keys while replicas are added.
//!
//! Every replica must end with exactly those keys, also after a restart, and a view must keep the keys of its moment.

use std::collections::BTreeMap;
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv::client::{Client, ClientError, QuorumSize, TypedValue};
use kv_core::collection::{AnyContents, Contents};
use kv_core::ring::change::Action;
use kv_core::shard::Shard;
use kv_node::NodeHandle;
use kv_transactions::load::{self, Load};
use kv_transactions::state::StateBuilder;
use kv_transactions::view::{ShardView, Value};
use kv_transactions::{Group, Transactions};
use kv_wire::change::ChangeRequest;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::history::{HistoryCommand, HistoryRequest};
use kv_wire::restore::{EncodedKey, ImportPage};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::machine::Machine;
use crate::operator;
use crate::recorder::Recorder;

const BUCKET: &str = "loaded";
const ORDINARY: &str = "imported";
const REPLICAS: NonZeroU8 = NonZeroU8::new(3).unwrap();
const NAMES: usize = 40;
const PAGES: usize = 4;
const PAUSE: Duration = Duration::from_millis(200);
const ATTEMPTS: usize = 150;

#[derive(Clone, PartialEq, Debug)]
enum Data {
    String(Bytes),
    Collection(AnyContents),
}

type State = BTreeMap<Bytes, (Data, Option<u64>)>;

pub async fn run(client: &Client, machines: &[Arc<Machine>], recorder: &Recorder, seed: u64) -> Result<(), String> {
    recorder.close();
    let rng = &mut StdRng::seed_from_u64(seed ^ 0x6275_6c6b);
    until("the creation", async || create(client).await).await?;
    let only = until("one replica", async || holders(machines, 1).await).await?[0];
    until("the retention of the log", async || keep_log(client, only).await).await?;
    let mut expected = random_keys(rng);
    let loaded = expected.clone();
    only.run_job(move |node| Box::pin(fill(node, loaded))).await??;
    let loaded = expected.clone();
    let view = only.run_job(|node| Box::pin(async move { view_of(&node) })).await??;

    until("more replicas", async || add_replicas(client).await.map_err(|error| error.to_string())).await?;
    for _ in 0..PAGES {
        let keys = random_keys(rng);
        until("an import", async || import(client, &keys).await).await?;
        expected.extend(keys);
        sleep(rng.random_range(Duration::ZERO..PAUSE)).await;
    }
    if read(view)? != loaded {
        return Err("a view of the loaded bucket has changed".into());
    }
    machines[rng.random_range(0..machines.len())].request_restart(PAUSE);
    sleep(PAUSE).await;
    let has_all = async || {
        for machine in holders(machines, REPLICAS.get().into()).await? {
            match machine.run_job(|node| Box::pin(async move { view_of(&node).map(read) })).await?? {
                Ok(found) if found == expected => {}
                Ok(_) => return Err(format!("{} has other keys", machine.name)),
                // Another attempt would find the replica repaired.
                Err(damage) => return Ok(Err(format!("{} has a damaged replica: {damage}", machine.name))),
            }
        }
        Ok(Ok(()))
    };
    until("the replicas of the loaded bucket", has_all).await??;
    import_ordinary(client, random_keys(rng)).await
}

/// Every primary must have the keys that the page has written, and a second page must leave them alone.
async fn import_ordinary(client: &Client, keys: State) -> Result<(), String> {
    let written = send_page(client, ORDINARY, &keys).await?;
    let mut changed = keys.clone();
    changed.values_mut().for_each(|(data, _)| *data = Data::String("changed".into()));
    let repeated = send_page(client, ORDINARY, &changed).await?;
    for (name, (data, _)) in written.iter().filter_map(|position| keys.iter().nth(*position)) {
        let read = client.get(name).bucket(ORDINARY).r(QuorumSize::Count(1)).typed().await;
        let found = match &read.map_err(|error| error.to_string())?.values[..] {
            [TypedValue::String(value)] => Data::String(value.bytes.clone()),
            [TypedValue::Collection { contents: Some(contents), .. }] => Data::Collection(contents.clone()),
            other => return Err(format!("an imported key has {} values", other.len())),
        };
        if found != *data || repeated.iter().any(|position| written.contains(position)) {
            return Err("an imported key has changed".into());
        }
    }
    Ok(())
}

async fn until<T>(what: &str, attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
    let mut attempts = 0..ATTEMPTS;
    loop {
        match attempt().await {
            Err(error) => attempts.next().ok_or(format!("{what}: {error}"))?,
            done => return done,
        };
        sleep(PAUSE).await;
    }
}

async fn create(client: &Client) -> Result<(), String> {
    client.set_bucket(BUCKET, [("transactions", "true")]).await.map(drop).map_err(|error| error.to_string())
}

/// As an archiver does. Otherwise the leader would truncate the log whether or not the load does.
async fn keep_log(client: &Client, machine: &Machine) -> Result<(), String> {
    let cluster = machine.run_job(|node| Box::pin(async move { node.cluster })).await?;
    let command = HistoryCommand::KeepLog { bytes: 1 << 30 };
    let request = ClientRequest::History(HistoryRequest { cluster, command }.into());
    client.admin().request(Some(machine.config.node.id), request).await.map(drop).map_err(|error| error.to_string())
}

async fn add_replicas(client: &Client) -> Result<(), ClientError> {
    client.change(ChangeRequest::Clear).await?;
    client.change(ChangeRequest::Stage(Action::Replication(REPLICAS))).await?;
    let version = operator::plan(client).await?.version;
    client.change(ChangeRequest::Commit { version, force: false }).await.map(drop)
}

/// Fails unless exactly `count` machines have a replica.
async fn holders(machines: &[Arc<Machine>], count: usize) -> Result<Vec<&Arc<Machine>>, String> {
    let mut found = vec![];
    for machine in machines {
        let has_replica = machine.run_job(|node| Box::pin(async move { view_of(&node).is_ok() })).await?;
        found.extend(has_replica.then_some(machine));
    }
    if found.len() == count { Ok(found) } else { Err(format!("{} nodes have a replica, not {count}", found.len())) }
}

/// Some have pages, and some expire long after the run.
fn random_keys(rng: &mut StdRng) -> State {
    let mut keys = State::new();
    for _ in 0..NAMES / 2 {
        let bytes = Bytes::from(vec![rng.random(); [0, 20, 3000, 9000][rng.random_range(0..4)]]);
        let data = match rng.random() {
            true => Data::String(bytes),
            false => Data::Collection(AnyContents::Plain(Contents::List(vec![bytes; rng.random_range(1..4)]))),
        };
        let name = format!("key{}", rng.random_range(0..NAMES));
        keys.insert(name.into(), (data, rng.random_bool(0.3).then_some(1 << 44)));
    }
    keys
}

fn encode(keys: &State) -> Vec<EncodedKey> {
    let encode = |(name, (data, expires_ms)): (&Bytes, &(Data, Option<u64>))| {
        let (value, is_collection) = match data {
            Data::String(bytes) => (bytes.clone(), false),
            Data::Collection(contents) => (contents.to_collection().unwrap().encode(), true),
        };
        EncodedKey { name: name.clone(), value, is_collection, expires_ms: *expires_ms }
    };
    keys.iter().map(encode).collect()
}

fn group_of(node: &NodeHandle) -> Result<Arc<Group>, String> {
    let group = Transactions::of(node).and_then(|all| all.group(BUCKET.as_bytes(), Shard::ONLY));
    group.map_err(|failure| failure.to_string())
}

async fn fill(node: NodeHandle, keys: State) -> Result<(), String> {
    let load = until("the start of a load", async || Load::begin(group_of(&node)?).await).await?;
    let mut builder = StateBuilder::new(BUCKET.into(), node.ring.load().ring.partitions(), 0, 1);
    let mut entries = BTreeMap::new();
    for key in encode(&keys) {
        let sink = &mut |key: &[u8], value: &[u8]| {
            entries.insert(load.engine_key(key), Bytes::copy_from_slice(value));
            Ok(())
        };
        builder.add(key, sink).map_err(|error| error.to_string())?;
    }
    load.store(&mut entries.into_iter()).map_err(|error| error.to_string())?;
    load.install(builder.loaded).await?;
    load::finish(&group_of(&node)?).await
}

async fn import(client: &Client, keys: &State) -> Result<(), String> {
    let written = send_page(client, BUCKET, keys).await?.len();
    if written == keys.len() { Ok(()) } else { Err(format!("it has written only {written} keys")) }
}

async fn send_page(client: &Client, bucket: &'static str, keys: &State) -> Result<Vec<usize>, String> {
    let page = ImportPage { bucket: bucket.into(), replaces: true, keys: encode(keys) };
    match client.admin().request(None, ClientRequest::Import(page)).await {
        Ok(ClientResponse::Restored(written)) => Ok(written.0),
        other => Err(format!("{other:?}")),
    }
}

fn view_of(node: &NodeHandle) -> Result<ShardView, String> {
    ShardView::of_all(&[group_of(node)?]).map(|mut views| views.remove(0))
}

fn read(view: ShardView) -> Result<State, String> {
    let reader = view.into_reader();
    let keys = reader.keys(0).map(|key| {
        let key = key?;
        let data = match key.value {
            Value::String(bytes) => Data::String(bytes),
            Value::Collection(collection) => Data::Collection(AnyContents::of(&collection, 0)?),
            Value::Paged(paged) => Data::Collection(AnyContents::of(&paged.open()?, 0)?),
        };
        Ok((key.name, (data, key.expires_ms)))
    });
    keys.collect::<kv_core::collection::PageResult<_>>().map_err(|error| error.to_string())
}
