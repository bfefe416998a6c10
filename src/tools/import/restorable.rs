//! Checks that a bucket can take the values of a backup as new writes, before anything is written.

use kv_backup::restore::limits::require;
use kv_core::bucket::{BucketSettings, Conflict};
use kv_core::key::Key;
use kv_core::limits::Limits;

use crate::entry::{Data, Value};

pub struct Rules<'a> {
    pub settings: &'a BucketSettings,
    pub limits: &'a Limits,
    pub drop_siblings: bool,
}

impl Rules<'_> {
    /// Removes the siblings that may be dropped. The error continues a sentence that starts with the key.
    pub fn fit(&self, key: &Key, values: &mut Vec<Value>) -> Result<(), String> {
        if matches!(values[..], [Value { data: Data::Large(_), .. }]) && !self.settings.transactions {
            return Err("is too large for an ordinary bucket. Choose a transactional one with --into.".into());
        }
        let siblings = values.len();
        keep_storable(values, self.settings);
        if values.len() < siblings && !self.drop_siblings {
            let advice = "To keep only the newest, add --drop-siblings.";
            return Err(format!("has siblings that cannot be written to the target bucket. {advice}"));
        }
        check_limits(key, values, self.limits, self.settings.transactions).map_err(|reason| {
            format!("{reason} in the target bucket. Raise it on every node, or choose another bucket with --into.")
        })
    }
}

/// Keeps only the newest sibling unless the bucket can take them all.
pub fn keep_storable(values: &mut Vec<Value>, bucket: &BucketSettings) {
    let keeps_siblings = !bucket.transactions && bucket.conflict != Conflict::Lww;
    if !keeps_siblings || values.iter().any(|value| !matches!(value.data, Data::String { .. })) {
        values.truncate(1);
    }
}

fn check_limits(key: &Key, values: &[Value], limits: &Limits, is_transactional: bool) -> Result<(), String> {
    require("key_bytes_max", key.name.len(), limits.key_bytes_max)?;
    require("siblings_max", values.len(), limits.siblings_max)?;
    let mut object_bytes = 0;
    for value in values {
        match &value.data {
            Data::String { bytes, metadata } => {
                let metadata_bytes = metadata.as_ref().map_or(0, |metadata| metadata.len());
                require("value_bytes_max", bytes.len(), limits.value_bytes_max)?;
                require("metadata_bytes_max", metadata_bytes, limits.metadata_bytes_max)?;
                object_bytes += bytes.len() + metadata_bytes;
            }
            Data::Collection(contents) => {
                require("value_bytes_max", contents.longest_string(), limits.value_bytes_max)?;
                if !is_transactional {
                    object_bytes += contents.to_collection().map_err(|error| format!("is malformed: {error}"))?.bytes();
                }
            }
            // Its segments are merged.
            Data::Large(_) => {}
        }
    }
    require("object_bytes_max", object_bytes, limits.object_bytes_max)
}
