//! A series of backups in one place: which are complete, and what the next one builds on. [`pruning`] deletes them.
//!
//! Runs take no lock, because a lock would outlive a killed run. These rules make concurrent runs safe:
//!
//! - Each run writes to a directory of its own, and never overwrites a file.
//! - The manifest is written last and deleted first. A marker that names the cluster is written first and deleted last.
//! - A differential run first writes a pin that names its base, and then confirms that no other backup has completed.
//! - A run prunes only after it has completed, only older backups, and never a pinned one. So either the pruning run
//!   sees the pin, or the pinning run sees the new backup.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::try_join_all;
use jiff::Timestamp;
use kv_cli_runtime::CliError;
use kv_core::id::ClusterId;
use kv_core::sort::ColdSort;
use ring::rand::{SystemRandom, generate};

use crate::manifest::{Base, MANIFEST, Manifest, to_json};
use crate::metadata::METADATA;
use crate::place::Place;
use crate::store::{FileInfo, PARTIAL};

pub mod pruning;
#[cfg(test)]
mod tests;

const CLUSTER_PREFIX: &str = "cluster-";
const PIN_PREFIX: &str = "base-";
const CONCURRENT_DELETES: usize = 16;

pub struct Series {
    place: Place,
    /// Oldest first.
    pub members: Vec<Member>,
}

pub struct Member {
    pub name: String,
    pub state: State,
    /// Only those that a backup writes.
    files: BTreeMap<String, FileInfo>,
}

pub enum State {
    /// It is running, was killed, or is being deleted.
    Unfinished,
    /// Its directory or manifest cannot be read, or the manifest is from a newer release. It is never pruned.
    Unreadable(String),
    /// It lacks a file or its base.
    Damaged(Box<Manifest>, String),
    /// It has all its files. The manifest says whether it is complete.
    Intact(Box<Manifest>),
}

/// A backup that has no manifest yet.
pub struct PendingBackup {
    pub name: String,
    pub directory: Place,
    pub base: Option<Base>,
}

impl Series {
    pub async fn list(place: &Place) -> Result<Series, CliError> {
        let mut names = member_names(place).await?;
        loop {
            // A backup that vanishes meanwhile was pruned by a newer one, which this order finds complete.
            let mut series = Series { place: place.clone(), members: vec![] };
            for name in &names {
                let mut member = match Member::read(&place.child(name), name).await {
                    Err(CliError::Storage { reason, is_outage: false, .. }) => Member::unreadable(name, reason),
                    member => member?,
                };
                if let State::Intact(manifest) = &member.state
                    && let Some(base) = manifest.base()
                    && !series.intact().any(|(name, _)| name == base)
                {
                    let reason = format!("its base, the full backup {base}, is missing or damaged");
                    member.state = State::Damaged(manifest.clone(), reason);
                }
                series.members.push(member);
            }
            let listed = std::mem::replace(&mut names, member_names(place).await?);
            if names == listed {
                return Ok(series);
            }
        }
    }

    pub fn intact(&self) -> impl DoubleEndedIterator<Item = (&str, &Manifest)> {
        self.members.iter().filter_map(|member| match &member.state {
            State::Intact(manifest) => Some((member.name.as_str(), &**manifest)),
            _ => None,
        })
    }

    pub fn complete(&self) -> impl DoubleEndedIterator<Item = (&str, &Manifest)> {
        self.members.iter().filter_map(|member| Some((member.name.as_str(), member.complete()?)))
    }

    /// Its backup may be damaged or incomplete.
    pub fn last_manifest(&self) -> Option<&Manifest> {
        self.members.iter().rev().find_map(Member::manifest)
    }

    pub fn newest(&self) -> Option<(&str, &Manifest)> {
        self.complete().next_back()
    }

    /// Starts a differential backup if that is allowed and cheaper, and otherwise a full one.
    pub async fn begin(&self, cluster: ClusterId, is_full: bool, now_ms: u64) -> Result<PendingBackup, CliError> {
        let number = self.members.last().and_then(|last| parse_name(&last.name)).map_or(1, |(last, _)| last + 1);
        let random = generate::<[u8; 4]>(&SystemRandom::new()).map_err(|_| self.place.error("no random source"))?;
        let name = format!("{number:06}-{}-{}", timestamp(now_ms), hex::encode(random.expose()));
        let directory = self.place.child(&name);
        let mut base = self.next_base().filter(|_| !is_full);
        directory.write(&cluster_marker(cluster), Bytes::new()).await?;
        if let Some(pin) = base.as_ref().map(|base| format!("{PIN_PREFIX}{}", base.name)) {
            directory.write(&pin, Bytes::new()).await?;
            if Series::list(&self.place).await?.newest() != self.newest() {
                directory.delete(&pin).await?;
                base = None;
            }
        }
        Ok(PendingBackup { name, directory, base })
    }

    /// Differences grow. Once one exceeds the mean size since the full backup, a new full one lowers that mean.
    fn next_base(&self) -> Option<Base> {
        let (name, newest) = self.newest()?;
        let first = || Base { name: name.into(), earlier_backups: 0, earlier_bytes: 0 };
        let mut base = newest.layout.as_ref()?.base.clone().unwrap_or_else(first);
        base.earlier_backups = base.earlier_backups.saturating_add(1);
        base.earlier_bytes = base.earlier_bytes.saturating_add(newest.stored_bytes());
        (newest.stored_bytes() <= base.earlier_bytes / base.earlier_backups).then_some(base)
    }
}

impl Member {
    async fn read(directory: &Place, name: &str) -> Result<Member, CliError> {
        // Another run can write the manifest between the two requests, and later delete it.
        for _ in 0..3 {
            let manifest = directory.read(MANIFEST, None).await?;
            let files = own_files(directory).await?;
            if manifest.is_some() != files.contains_key(MANIFEST) {
                continue;
            }
            let state = match manifest.map(|text| Manifest::parse(&text)) {
                None => State::Unfinished,
                Some(Err(reason)) => State::Unreadable(reason),
                Some(Ok(Manifest { layout: None, .. })) => State::Unreadable("it was not written with --series".into()),
                Some(Ok(manifest)) => match missing_file(&manifest, &files) {
                    Some(file) => State::Damaged(manifest.into(), format!("{file} is missing or has the wrong size")),
                    None => State::Intact(manifest.into()),
                },
            };
            return Ok(Member { name: name.into(), state, files });
        }
        Ok(Member::unreadable(name, format!("its listing and a read disagree on whether {MANIFEST} exists")))
    }

    fn unreadable(name: &str, reason: String) -> Member {
        Member { name: name.into(), state: State::Unreadable(reason), files: BTreeMap::new() }
    }

    /// A versioned bucket can still list the directory of a pruned backup, and release 0.1.4 leaves the marker.
    pub fn has_content(&self) -> bool {
        self.files.keys().any(|name| !name.starts_with(CLUSTER_PREFIX))
    }

    fn manifest(&self) -> Option<&Manifest> {
        match &self.state {
            State::Intact(manifest) | State::Damaged(manifest, _) => Some(manifest),
            State::Unfinished | State::Unreadable(_) => None,
        }
    }

    fn complete(&self) -> Option<&Manifest> {
        self.manifest().filter(|manifest| matches!(self.state, State::Intact(_)) && manifest.is_complete())
    }
}

impl PendingBackup {
    /// After an error the backup may be complete, and other runs may rely on it, so it must not be discarded.
    pub async fn commit(&self, manifest: &Manifest) -> Result<(), CliError> {
        let files = own_files(&self.directory).await?;
        let pin = manifest.base().map(|base| format!("{PIN_PREFIX}{base}")).filter(|pin| !files.contains_key(pin));
        match missing_file(manifest, &files).or(pin) {
            Some(file) => Err(self.directory.error(format!("{file} was deleted during the backup; run it again"))),
            None => self.directory.write(MANIFEST, to_json(manifest).into()).await,
        }
    }

    pub async fn discard(&self) -> Result<(), CliError> {
        delete(&self.directory, &own_files(&self.directory).await?).await
    }
}

/// Oldest first.
pub async fn member_names(place: &Place) -> Result<Vec<String>, CliError> {
    let mut names = Vec::from_iter(place.list().await?.directories.into_iter().filter(|it| parse_name(it).is_some()));
    names.cold_sort_by_key(|name| parse_name(name).map(|(number, _)| number));
    Ok(names)
}

/// The sequence number and the time in a name such as `000042-20261230T183400Z-1a2b3c4d`.
fn parse_name(name: &str) -> Option<(u64, &str)> {
    let [number, time, random] = Vec::from_iter(name.split('-'))[..] else { return None };
    let is_valid = time.replace(|c: char| c.is_ascii_digit(), "0") == "00000000T000000Z"
        && hex::decode(random).is_ok_and(|random| random.len() == 4);
    Some((number.parse::<u32>().ok().filter(|_| is_valid)?.into(), time))
}

pub fn rfc3339(at_ms: u64) -> String {
    let time = i64::try_from(at_ms / 1000).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    format!("{:.0}", time.unwrap_or(Timestamp::MAX))
}

fn timestamp(at_ms: u64) -> String {
    rfc3339(at_ms).replace(['-', ':'], "")
}

fn cluster_marker(cluster: ClusterId) -> String {
    format!("{CLUSTER_PREFIX}{:032x}", cluster.0)
}

fn missing_file(manifest: &Manifest, files: &BTreeMap<String, FileInfo>) -> Option<String> {
    let layout = manifest.layout.as_ref()?;
    let mut parts = layout.parts.iter().enumerate().map(|(number, part)| (layout.part_name(number), part.bytes));
    let part = parts.find(|(name, bytes)| files.get(name).is_none_or(|file| file.bytes != *bytes));
    let metadata = manifest.metadata.as_ref().map(|_| layout.file_name(METADATA));
    part.map(|(name, _)| name).or(metadata.filter(|name| !files.contains_key(name)))
}

async fn own_files(directory: &Place) -> Result<BTreeMap<String, FileInfo>, CliError> {
    Ok(directory.list().await?.files.into_iter().filter(|(name, _)| is_own_file(name)).collect())
}

fn is_own_file(name: &str) -> bool {
    let name = name.strip_suffix(PARTIAL).and_then(|name| name.strip_suffix('.')).unwrap_or(name);
    let is_number = |text: &str| text.len() >= 6 && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_cluster_id = |text: &str| hex::decode(text).is_ok_and(|id| id.len() == size_of::<ClusterId>());
    match name.strip_suffix(".age").unwrap_or(name).strip_suffix(".gz") {
        Some(stem) => stem == METADATA || stem.strip_prefix("objects-").is_some_and(is_number),
        None => {
            name == MANIFEST
                || name.strip_prefix(CLUSTER_PREFIX).is_some_and(is_cluster_id)
                || name.strip_prefix(PIN_PREFIX).and_then(parse_name).is_some()
        }
    }
}

async fn delete(directory: &Place, files: &BTreeMap<String, FileInfo>) -> Result<(), CliError> {
    if files.contains_key(MANIFEST) {
        directory.delete(MANIFEST).await?;
    }
    let others = files.keys().filter(|name| *name != MANIFEST);
    let (markers, content): (Vec<_>, Vec<_>) = others.partition(|name| name.starts_with(CLUSTER_PREFIX));
    for names in content.chunks(CONCURRENT_DELETES).chain([&markers[..]]) {
        try_join_all(names.iter().map(|name| directory.delete(name))).await?;
    }
    directory.store.remove_directory(&directory.path);
    Ok(())
}
