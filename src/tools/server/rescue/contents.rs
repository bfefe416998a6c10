//! Finds the buckets and the metadata of a stopped node, and decides what its backup may lack.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use kv_backup::gap::{Gap, Scope};
use kv_backup::losses;
use kv_backup::manifest::{Manifest, NodeSnapshot};
use kv_backup::metadata::Metadata;
use kv_backup::rescue::{Contents, ReadPage};
use kv_cli_runtime::{CliError, note, now_ms};
use kv_coordination::Membership;
use kv_coordination::nookeeper::store::read_tree;
use kv_coordination::registry::{decode_membership, offline};
use kv_core::bucket::{BucketSettings, Buckets};
use kv_core::database::DatabaseZero;
use kv_core::group::Phase;
use kv_core::id::NodeId;
use kv_core::key::DEFAULT_BUCKET;
use kv_node::backup::rescue::StoredObjects;
use kv_node::groups::BackupSource;
use kv_storage::directory::stopped::StoppedDirectory;
use kv_storage::fjall::rescue::DamagedDatabase;
use kv_storage::{Space, StorageError};
use kv_transactions::rescue::{RescuedShard, guess_buckets, stored_groups};

/// Without a ring. It affects only the order of the keys in the backup.
const PARTITIONS_DEFAULT: u32 = 256;

pub fn read(directory: &StoppedDirectory) -> Result<Contents, String> {
    let database = directory.open_database().map_err(|error| error.to_string())?;
    let last_write = directory.last_write().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let manifest = Manifest {
        version: env!("CARGO_PKG_VERSION").into(),
        taken_ms: last_write.map_or(0, |since| since.as_millis() as u64).min(now_ms()),
        partitions: PARTITIONS_DEFAULT,
        ..Manifest::default()
    };
    let mut contents = Contents { manifest, metadata: Metadata::default(), sources: vec![], other_keys: None };
    let mut general_doubts = database.general_damage().to_vec();

    let membership = read_metadata(directory, &mut contents);
    let buckets = membership.as_ref().map(|membership| membership.buckets.clone());
    let buckets = buckets.unwrap_or_else(|| Buckets::resolve(BTreeMap::new()));
    contents.manifest.buckets = buckets.configured().clone();
    match &membership {
        Some(membership) => general_doubts.extend(add_members(directory, membership, &mut contents.manifest)),
        None => general_doubts.push("the ring is lost, and with it the bucket properties and the other nodes".into()),
    }
    match &directory.identity {
        Err(error @ (StorageError::NewerFormat { .. } | StorageError::OlderFormat { .. })) => {
            general_doubts.push(error.to_string());
        }
        Err(error) => note(format_args!("note: {error}")),
        Ok(_) => {}
    }

    add_shards(&database, &buckets, &mut contents)?;
    contents.sources.push(pages_of(StoredObjects { store: Box::new(database.clone()), buckets }));
    // The keys that need these tables have digests and hashes, which show whether any is affected.
    for damage in database.table_damage(Space::Meta) {
        note(format_args!("note: {damage}"));
    }
    for damage in database.table_damage(Space::Objects) {
        add_gaps(&mut contents.manifest, damage, |bucket| !bucket.transactions);
    }
    for doubt in &general_doubts {
        add_gaps(&mut contents.manifest, doubt, |_| true);
    }
    Ok(contents)
}

fn pages_of(source: impl BackupSource + 'static) -> ReadPage {
    Box::new(move |after| source.read(after, true).map_err(CliError::Usage))
}

/// Also adds one for the buckets without properties.
fn add_gaps(manifest: &mut Manifest, reason: &str, is_affected: fn(&BucketSettings) -> bool) {
    let affected = manifest.buckets.iter().filter(|(_, bucket)| is_affected(bucket));
    let scopes = Vec::from_iter(affected.map(|(name, _)| Scope::Bucket { bucket: name.clone() }));
    for scope in scopes.into_iter().chain([Scope::OtherBuckets]) {
        manifest.gaps.push(Gap { scope, reason: reason.into() });
    }
}

/// The coordination service's file has everything. The saved ring has the buckets and the users.
fn read_metadata(directory: &StoppedDirectory, contents: &mut Contents) -> Option<Membership> {
    let Contents { manifest, metadata, .. } = contents;
    if let Some(joined) = directory.identity.as_ref().ok().and_then(|identity| identity.joined.as_ref()) {
        manifest.cluster = joined.name.clone();
        manifest.cluster_id = joined.cluster;
    }
    let file = directory.coordination_file();
    let stored = read_tree(&file).map_err(|error| error.to_string()).and_then(|tree| {
        let decoded = offline::membership(&tree).zip(Metadata::of_stored(&tree));
        manifest.losses = losses::of_stored(&tree);
        decoded.ok_or_else(|| format!("{} lacks the cluster's records", file.display()))
    });
    let mut membership = match stored {
        Ok(((cluster, membership), stored)) => {
            manifest.cluster = cluster.name;
            manifest.cluster_id = cluster.id;
            *metadata = stored;
            if let Err(error) = directory.check_coordination() {
                manifest.gaps.push(Gap::in_metadata(format!("functions and other znodes may be outdated: {error}")));
            }
            Some(membership)
        }
        Err(reason) => {
            manifest.gaps.push(Gap::in_metadata(format!("the functions and other znodes are missing: {reason}")));
            None
        }
    };
    let Some((saved, users)) = directory.load_ring().and_then(|ring| decode_membership(&ring).ok()) else {
        if membership.is_none() {
            manifest.gaps.push(Gap::in_metadata("the users are missing, because the saved ring is unreadable too"));
        }
        return membership;
    };
    let is_ring_newer = membership.as_ref().is_none_or(|known| known.epoch < saved.epoch);
    let are_users_newer = metadata.users.version < users.version;
    if manifest.is_complete() && (is_ring_newer || are_users_newer) {
        let reason = format!("{} is older than the saved ring, so functions and znodes may be too", file.display());
        manifest.gaps.push(Gap::in_metadata(reason));
    }
    if is_ring_newer {
        membership = Some(saved);
    }
    if are_users_newer {
        metadata.users = users;
    }
    membership
}

/// Returns why this node alone may lack writes.
fn add_members(directory: &StoppedDirectory, membership: &Membership, manifest: &mut Manifest) -> Option<String> {
    manifest.partitions = membership.partitions;
    let identity = directory.identity.as_ref().ok();
    let is_only_member = membership.members.len() == 1;
    for member in &membership.members {
        if identity.map_or(is_only_member, |identity| identity.store == member.store) {
            manifest.nodes.push(NodeSnapshot {
                node: member.node,
                store: member.store,
                start: identity.map_or(0, |identity| identity.start),
                epoch: membership.epoch.to_string(),
                taken_ms: manifest.taken_ms,
            });
        } else if member.node != NodeId::NONE {
            manifest.missing.push(member.node);
        }
    }
    let is_alone = is_only_member && manifest.missing.is_empty();
    (!is_alone).then(|| "the cluster has other stores, which may have keys and writes that this one lacks".into())
}

fn add_shards(database: &DamagedDatabase, buckets: &Buckets, contents: &mut Contents) -> Result<(), String> {
    let mut unknown = stored_groups(database).map_err(|error| error.to_string())?;
    let mut shards = vec![];
    for name in buckets.configured().keys() {
        for spec in buckets.shards(name.as_bytes()) {
            unknown.retain(|group| *group != spec.group.id);
            match RescuedShard::open(database, spec.group.id)? {
                Some(shard) => shards.push((name.clone(), shard)),
                None if spec.group.phase == Phase::Creating => {}
                None => add_gap(&mut contents.manifest, name, "this store has no readable replica of a shard".into()),
            }
        }
    }
    let guessed = guess_buckets(&unknown);
    for group in unknown {
        // A bucket that has become ordinary leaves an empty group for a while.
        let shard = RescuedShard::open(database, group)?;
        let Some(shard) = shard.filter(|shard| !shard.is_empty()) else { continue };
        let owner = resharded_bucket(buckets, group).or(guessed.get(&group));
        let has_other_shards = owner.is_some_and(|name| !buckets.shards(name.as_bytes()).is_empty());
        // A resharding keeps outdated or incomplete copies of the keys beside the shards that serve the bucket.
        if has_other_shards && shard.is_closed() {
            continue;
        }
        let separate = format!("rescued-{group}");
        let (name, reason) = match owner {
            None => {
                (separate, "no readable ring has the name of this shard; `kv-cli restore --bucket --into` renames it")
            }
            Some(owner) if has_other_shards || shard.is_closed() => {
                add_gap(&mut contents.manifest, owner, format!("bucket {separate} has another version of some keys"));
                (separate, "no readable ring says that this shard serves its bucket, so its keys may be outdated")
            }
            Some(owner) => (owner.clone(), "no readable ring has its properties"),
        };
        add_gap(&mut contents.manifest, &name, reason.into());
        contents.manifest.buckets.entry(name.clone()).or_default().transactions = true;
        if name == DatabaseZero::Db0.bucket() && buckets.configured().is_empty() {
            contents.manifest.buckets.entry(DEFAULT_BUCKET.into()).or_default().database_zero = DatabaseZero::Db0;
        }
        shards.push((name, shard));
    }

    let count = shards.len();
    let mut indexes = BTreeMap::new();
    for (name, shard) in shards {
        if let Some(doubt) = shard.doubt() {
            add_gap(&mut contents.manifest, &name, format!("a shard is damaged: {doubt}"));
        }
        // The first shard decides the definitions, and the others have copies.
        let definitions: &mut Option<_> = indexes.entry(name.clone()).or_default();
        if definitions.is_none() {
            *definitions = shard.indexes();
        }
        contents.sources.push(pages_of(shard.into_source(name.into(), count)));
    }
    for (name, definitions) in indexes {
        match definitions {
            Some(definitions) if definitions.is_empty() => {}
            Some(definitions) => _ = contents.metadata.indexes.insert(name, definitions),
            None => {
                contents.manifest.gaps.push(Gap::in_metadata(format!("the indexes of bucket {name} are unreadable")))
            }
        }
    }
    Ok(())
}

fn resharded_bucket(buckets: &Buckets, group: u64) -> Option<&String> {
    let mut reshardings = buckets.reshardings().iter();
    let (name, _) = reshardings.find(|(_, plan)| plan.other_shards().iter().any(|spec| spec.group.id == group))?;
    Some(name)
}

fn add_gap(manifest: &mut Manifest, bucket: &str, reason: String) {
    let gap = Gap { scope: Scope::Bucket { bucket: bucket.into() }, reason };
    if !manifest.gaps.contains(&gap) {
        manifest.gaps.push(gap);
    }
}
