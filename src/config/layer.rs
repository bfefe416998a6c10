//! Reads a configuration from layers: a file, and keys that flags or environment variables set.
//!
//! A flag becomes a TOML document of one line, so that it is parsed and validated exactly like a file.

use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer};

use super::complaint::Complaint;
use super::problem::{Place, Problem, Problems};
use super::source::{Source, line_of};

/// The top-level keys of the cluster file, and the key that names that file.
const CLUSTER_KEYS: [&str; 8] =
    ["name", "transactional_databases", "partitions", "replication", "nodes", "buckets", "coordination", "cluster"];

/// A key that a flag sets.
#[derive(Clone)]
pub(super) struct Assignment {
    /// The full path, such as `storage.sync`.
    pub key: String,
    /// The name of the flag.
    pub origin: &'static str,
    document: String,
}

impl Assignment {
    /// `value` is a TOML value, or else a string that needs no quotes.
    pub fn new(key: &str, value: &str, origin: &'static str) -> Assignment {
        let is_toml = !value.contains('\n') && DeTable::parse(&format!("key = {value}")).is_ok();
        let value = if is_toml { value.into() } else { quoted(value) };
        Assignment { key: key.into(), origin, document: format!("{key} = {value}") }
    }

    pub fn is_of_cluster(&self) -> bool {
        self.key.split('.').next().is_some_and(|first| CLUSTER_KEYS.contains(&first))
    }

    pub fn problem(&self, complaint: Complaint) -> Problem {
        Problem { place: Place::File(self.origin.into()), key: self.key.clone(), complaint }
    }
}

/// A single-line TOML string. JSON's escapes are a subset of TOML's.
pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Deserializes `file`, with later assignments replacing earlier values, and records in `source` where each key was
/// set. Fails with the first error of each layer.
pub(super) fn read<T: DeserializeOwned>(
    file: &str,
    assignments: &[Assignment],
    source: &mut Source,
) -> Result<T, Problems> {
    let mut problems = Problems::default();
    let mut merged = DeTable::new();
    // Each layer is checked alone, because the position of an error does not say which text it refers to.
    let mut keys = Vec::new();
    match parse::<T>(file, &mut keys) {
        Ok(table) => merge(&mut merged, table),
        Err(invalid) => problems.push(Problem {
            place: source.at_line(line_of(file, invalid.offset)),
            key: invalid.key,
            complaint: invalid.complaint,
        }),
    }
    for (offset, key) in keys {
        source.found(&key, line_of(file, offset));
    }
    for assignment in assignments {
        let mut keys = Vec::new();
        match parse::<T>(&assignment.document, &mut keys) {
            Ok(table) => merge(&mut merged, table),
            Err(invalid) => problems.push(assignment.problem(invalid.complaint)),
        }
        for (_, key) in keys {
            source.set_by(&key, Place::File(assignment.origin.into()));
        }
    }
    match T::deserialize(Deserializer::from(Spanned::new(0..0, merged))) {
        Ok(value) if problems.is_empty() => return Ok(value),
        Ok(_) => {}
        Err(error) => problems.push(source.problem("", Complaint::Invalid(error.message().into()))),
    }
    Err(problems)
}

struct Invalid {
    offset: usize,
    /// Empty for a syntax error.
    key: String,
    complaint: Complaint,
}

/// Parses one layer, checks that it is a valid `T`, and adds the offset and full path of each key to `keys`.
fn parse<'t, T: DeserializeOwned>(text: &'t str, keys: &mut Vec<(usize, String)>) -> Result<DeTable<'t>, Invalid> {
    let offset_of = |error: &toml::de::Error| error.span().map_or(0, |span| span.start);
    // The full text of an error would quote the line, which may hold a password.
    let table = DeTable::parse(text).map_err(|error| Invalid {
        offset: offset_of(&error),
        key: String::new(),
        complaint: Complaint::Syntax(error.message().into()),
    })?;
    list_keys("", table.get_ref(), keys);
    T::deserialize(Deserializer::from(table.clone())).map_err(|error| {
        let offset = offset_of(&error);
        let key = keys.iter().filter(|(start, _)| *start <= offset).max().map(|(_, key)| key.clone());
        Invalid { offset, key: key.unwrap_or_default(), complaint: Complaint::Invalid(error.message().into()) }
    })?;
    Ok(table.into_inner())
}

fn list_keys(prefix: &str, table: &DeTable, keys: &mut Vec<(usize, String)>) {
    for (key, value) in table {
        let path = format!("{prefix}{key}");
        if let Some(inner) = value.get_ref().as_table() {
            list_keys(&format!("{path}."), inner, keys);
        }
        for (index, item) in value.get_ref().as_array().into_iter().flatten().enumerate() {
            if let Some(inner) = item.get_ref().as_table() {
                keys.push((item.span().start, format!("{path}[{index}]")));
                list_keys(&format!("{path}[{index}]."), inner, keys);
            }
        }
        keys.push((key.span().start, path));
    }
}

fn merge<'t>(into: &mut DeTable<'t>, layer: DeTable<'t>) {
    for (key, value) in layer {
        let span = value.span();
        match (into.get_mut(&key).map(Spanned::get_mut), value.into_inner()) {
            (Some(DeValue::Table(old)), DeValue::Table(new)) => merge(old, new),
            (_, new) => _ = into.insert(key, Spanned::new(span, new)),
        }
    }
}
