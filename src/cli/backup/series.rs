//! A series of backups in one place: which are complete, what the next one builds on, and what can be pruned.
//!
//! Runs take no lock, because a lock would outlive a killed run. These rules make concurrent runs safe:
//!
//! - Each run writes to a directory of its own, and never overwrites a file.
//! - The manifest is written last and deleted first.
//! - A differential run first writes a pin that names its base, and then confirms that no other backup has completed.
//! - A run prunes only after it has completed, only older backups, and never a pinned one. So either the pruning run
//!   sees the pin, or the pinning run sees the new backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::future::try_join_all;
use ring::rand::{SystemRandom, generate};

use super::local::PARTIAL;
use super::manifest::{Base, MANIFEST, Manifest, to_json};
use super::metadata::METADATA;
use super::place::{FileInfo, Place};
use crate::exit::CliError;

#[cfg(test)]
mod tests;

/// An unfinished backup without a new file for this long has been killed.
const ABANDONED_AFTER_MS: u64 = 3_600_000;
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
    /// Its manifest is corrupt or from a newer release. It is never pruned.
    Unreadable(String),
    /// It lacks a file or its base.
    Damaged(String),
    Complete(Box<Manifest>),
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
                let mut member = Member::read(&place.child(name), name).await?;
                if let Some(base) = member.manifest().and_then(Manifest::base)
                    && !series.complete().any(|(name, _)| name == base)
                {
                    member.state = State::Damaged(format!("its base, the full backup {base}, is missing or damaged"));
                }
                series.members.push(member);
            }
            let listed = std::mem::replace(&mut names, member_names(place).await?);
            if names == listed {
                return Ok(series);
            }
        }
    }

    pub fn complete(&self) -> impl DoubleEndedIterator<Item = (&str, &Manifest)> {
        self.members.iter().filter_map(|member| Some((member.name.as_str(), member.manifest()?)))
    }

    pub fn newest(&self) -> Option<(&str, &Manifest)> {
        self.complete().next_back()
    }

    /// Starts a differential backup if that is allowed and cheaper, and otherwise a full one.
    pub async fn begin(&self, is_full: bool, now_ms: u64) -> Result<PendingBackup, CliError> {
        let number = self.members.last().and_then(|last| parse_name(&last.name)).map_or(1, |(last, _)| last + 1);
        let random = generate::<[u8; 4]>(&SystemRandom::new()).map_err(|_| self.place.error("no random source"))?;
        let name = format!("{number:06}-{}-{}", timestamp(now_ms), hex::encode(random.expose()));
        let (directory, mut base) = (self.place.child(&name), self.next_base().filter(|_| !is_full));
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

    /// Deletes the backups before the `keep` complete ones that end with `own`, unless they are needed as a base.
    /// Returns their names.
    pub async fn prune(&self, own: &str, keep: usize) -> Result<Vec<String>, CliError> {
        let (mut pruned, mut needed, mut kept) = (vec![], BTreeSet::new(), 0);
        for member in self.members.iter().rev() {
            let is_prunable = matches!(member.state, State::Complete(_) | State::Damaged(_));
            if kept >= keep && is_prunable && !needed.contains(member.name.as_str()) {
                delete(&self.place.child(&member.name)).await?;
                pruned.push(member.name.clone());
                continue;
            }
            needed.extend(member.files.keys().filter_map(|name| name.strip_prefix(PIN_PREFIX)));
            // A copy of the series may lack the pins, which are empty files.
            needed.extend(member.manifest().and_then(Manifest::base));
            kept += usize::from(member.manifest().is_some() && (kept > 0 || member.name == own));
        }
        Ok(pruned)
    }

    pub async fn delete_abandoned(&self, now_ms: u64) -> Result<(), CliError> {
        let limit_ms = now_ms.saturating_sub(ABANDONED_AFTER_MS);
        for member in self.members.iter().filter(|member| matches!(member.state, State::Unfinished)) {
            let is_abandoned = match member.files.values().map(|file| file.modified_ms).max() {
                Some(modified_ms) => modified_ms < limit_ms,
                None => parse_name(&member.name).is_some_and(|(_, began)| *began < *timestamp(limit_ms)),
            };
            if is_abandoned {
                delete(&self.place.child(&member.name)).await?;
            }
        }
        Ok(())
    }
}

impl Member {
    async fn read(directory: &Place, name: &str) -> Result<Member, CliError> {
        let (manifest, files) = (directory.read(MANIFEST, None).await?, own_files(directory).await?);
        let state = match manifest.filter(|_| files.contains_key(MANIFEST)).map(|text| Manifest::parse(&text)) {
            None => State::Unfinished,
            Some(Err(reason)) => State::Unreadable(reason),
            Some(Ok(Manifest { layout: None, .. })) => State::Unreadable("it was not written with --series".into()),
            Some(Ok(manifest)) => match missing_file(&manifest, &files) {
                Some(file) => State::Damaged(format!("{file} is missing or has the wrong size")),
                None => State::Complete(manifest.into()),
            },
        };
        Ok(Member { name: name.into(), state, files })
    }

    fn manifest(&self) -> Option<&Manifest> {
        if let State::Complete(manifest) = &self.state { Some(manifest) } else { None }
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
        delete(&self.directory).await
    }
}

/// Oldest first.
pub async fn member_names(place: &Place) -> Result<Vec<String>, CliError> {
    let mut names = Vec::from_iter(place.list().await?.directories.into_iter().filter(|it| parse_name(it).is_some()));
    names.sort_by_key(|name| parse_name(name).map(|(number, _)| number));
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
    const YEAR_10000_MS: u64 = 253_402_300_800_000;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms.min(YEAR_10000_MS - 1))).to_string()
}

fn timestamp(at_ms: u64) -> String {
    rfc3339(at_ms).replace(['-', ':'], "")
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
    match name.strip_suffix(".age").unwrap_or(name).strip_suffix(".gz") {
        Some(stem) => stem == METADATA || stem.strip_prefix("objects-").is_some_and(is_number),
        None => name == MANIFEST || name.strip_prefix(PIN_PREFIX).and_then(parse_name).is_some(),
    }
}

async fn delete(directory: &Place) -> Result<(), CliError> {
    directory.delete(MANIFEST).await?;
    for names in Vec::from_iter(own_files(directory).await?.into_keys()).chunks(CONCURRENT_DELETES) {
        try_join_all(names.iter().map(|name| directory.delete(name))).await?;
    }
    directory.store.remove_directory(&directory.path);
    Ok(())
}
