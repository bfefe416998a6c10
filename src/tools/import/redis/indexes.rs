//! Reads the search indexes of a server, and turns each reply of `FT.INFO` into the arguments of `FT.CREATE`.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use kv_cli_runtime::{CliError, Exit, note};
use kv_search::Schema;
use kv_wire::index::IndexDefinition;
use redis::{Value, cmd, from_redis_value_ref};

use super::error::{Error, reply};
use super::info::Info;
use super::server::Server;
use crate::indexes::{Indexes, failure};
use crate::mapping::Mapping;

const PROBED_DATABASES_MAX: u32 = 1024;
const UNKNOWN_FORM: &str = "its FT.INFO has an unknown form; create it with FT.CREATE";

/// Fails only if the connection breaks, so that the keys are copied in any other case.
pub fn read(server: &mut Server, info: &Info, mapping: &Mapping) -> Result<Indexes, Error> {
    let mut indexes = Indexes::default();
    if !info.modules().any(|name| name.starts_with("search")) {
        return Ok(indexes);
    }
    // Redis lists the indexes of database 0 in every database.
    let has_own = info.get("kv_version").or(info.get("valkey_version")).is_some();
    let mut databases = BTreeSet::from([0]);
    if has_own {
        databases.extend(info.databases(None).map(|(database, _)| database).chain(mapping.only()));
        if mapping.only().is_none() {
            databases.extend(indexed_databases(server)?);
        }
    }
    for database in databases.into_iter().filter(|database| mapping.includes(*database)) {
        server.select(database)?;
        let names = reply(server.query::<Vec<String>>(cmd("FT._LIST")))?.unwrap_or_else(|reason| {
            match info.number("search_number_of_indexes") {
                Some(0) => {}
                Some(_) => indexes.errors.push((format!("cannot list the search indexes: {reason}"), Exit::Usage)),
                None => note(format_args!("warning: if the server has search indexes, they are not copied: {reason}")),
            }
            indexes.is_unknown = true;
            vec![]
        });
        for name in names {
            let described = reply(server.query(cmd("FT.INFO").arg(&name).take()))?;
            match described.and_then(|described| definition(&name, &described)) {
                Ok(definition) => indexes.found.push((mapping.bucket_of(database), definition)),
                Err(reason) => indexes.errors.push(failure(&name, &CliError::Usage(reason))),
            }
        }
    }
    if !indexes.found.is_empty() && info.get("kv_version").is_none() {
        note("note: Redis does not report the aliases of its indexes; add any with FT.ALIASADD");
    }
    Ok(indexes)
}

/// `INFO` omits a database that has an index but no key.
fn indexed_databases(server: &mut Server) -> Result<Vec<u32>, Error> {
    let mut indexed = vec![];
    for database in 1..PROBED_DATABASES_MAX {
        if reply(server.select(database))?.is_err() {
            break;
        }
        if reply(server.query::<Vec<String>>(cmd("FT._LIST")))?.is_ok_and(|names| !names.is_empty()) {
            indexed.push(database);
        }
    }
    Ok(indexed)
}

fn definition(name: &str, described: &HashMap<String, Value>) -> Result<IndexDefinition, String> {
    let arguments = arguments(described).ok_or(UNKNOWN_FORM)?;
    Schema::parse(&arguments).map_err(|error| error.to_string())?;
    let aliases = described.get("aliases").and_then(|list| from_redis_value_ref(list).ok()).unwrap_or_default();
    Ok(IndexDefinition { name: name.into(), arguments, aliases })
}

fn arguments(described: &HashMap<String, Value>) -> Option<Vec<Bytes>> {
    let mut arguments = vec![];
    for (name, value) in described.get("index_definition")?.as_map_iter()? {
        let values = words(value)?;
        let option = match &words(name)?.concat()[..] {
            b"key_type" => "ON".into(),
            b"default_score" => "SCORE".into(),
            b"default_language" => "LANGUAGE".into(),
            b"prefixes" => {
                arguments.extend(counted("PREFIX".into(), values));
                continue;
            }
            b"indexes_all" => continue,
            // Old versions list defaults such as `__score`.
            other if other.ends_with(b"_field") && values.concat().starts_with(b"__") => continue,
            other => Bytes::copy_from_slice(other),
        };
        arguments.extend([option].into_iter().chain(values));
    }
    if let Some(list) = described.get("stopwords_list") {
        arguments.extend(counted("STOPWORDS".into(), words(list)?));
    }
    arguments.push("SCHEMA".into());
    for attribute in described.get("attributes")?.as_sequence()? {
        arguments.extend(field(&words(attribute)?)?);
    }
    Some(arguments)
}

fn field(attribute: &[Bytes]) -> Option<Vec<Bytes>> {
    let [_, identifier, _, name, _, kind, options @ ..] = attribute else { return None };
    let mut arguments = vec![identifier.clone(), "AS".into(), name.clone(), kind.clone()];
    let mut options = options.iter().cloned();
    let mut algorithm = None;
    let mut parameters = vec![];
    let mut flags = vec![];
    while let Some(option) = options.next() {
        match &option[..] {
            b"algorithm" => algorithm = options.next(),
            b"data_type" => parameters.extend(["TYPE".into(), options.next()?]),
            b"dim" | b"distance_metric" | b"M" | b"ef_construction" | b"ef_runtime" => {
                parameters.extend([option, options.next()?]);
            }
            b"SEPARATOR" | b"WEIGHT" => {
                flags.extend(
                    options.next().filter(|value| !value.is_empty()).map_or(vec![], |value| vec![option, value]),
                );
            }
            b"flags" => {}
            _ => flags.push(option),
        }
    }
    if kind == "VECTOR" {
        arguments.extend(counted(algorithm?, parameters));
    }
    Some([arguments, flags].concat())
}

fn counted(option: Bytes, list: Vec<Bytes>) -> Vec<Bytes> {
    [vec![option, list.len().to_string().into()], list].concat()
}

fn words(value: &Value) -> Option<Vec<Bytes>> {
    let parts = match value {
        Value::BulkString(bytes) => return Some(vec![bytes.clone().into()]),
        Value::Array(list) => Vec::from_iter(list),
        Value::Map(pairs) => pairs.iter().flat_map(|(name, value)| [name, value]).collect(),
        other => return Some(vec![from_redis_value_ref::<String>(other).ok()?.into()]),
    };
    parts.into_iter().map(words).collect::<Option<Vec<_>>>().map(|lists| lists.concat())
}
