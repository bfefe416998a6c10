//! The replies of the `FT.*` commands. Some clients read them by position.

use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::Kind;
use kv_resp::{Protocol, Reply};
use kv_search::{Cell, Field, FieldType, Matches, Request, Row, Schema};
use kv_transactions::state::indexes::{Description, Pause};
use kv_wire::index::IndexDefinition;

use crate::semantics::scores;

const EMPTY: Reply = Reply::Array(vec![]);

/// Builds both forms if the protocol is unknown, as in a script.
pub fn for_protocol(protocol: Option<Protocol>, build: impl Fn(Protocol) -> Reply) -> Reply {
    protocol.map_or_else(|| Reply::ByProtocol(build(Protocol::Resp2).into(), build(Protocol::Resp3).into()), &build)
}

pub fn rows(command: &str, request: &Request, matches: &Matches, elapsed: Duration, protocol: Protocol) -> Reply {
    let Matches { total, rows, .. } = matches;
    match command {
        "ft.aggregate" => return aggregation(*total, rows, protocol),
        "ft.hybrid" => return hybrid(*total, rows, elapsed),
        "ft.tagvals" => {
            let tags = rows.iter().flat_map(|row| &row.fields).filter_map(|(_, tag)| tag.to_text());
            return Reply::Set(tags.map(Reply::Bulk).collect());
        }
        _ => {}
    }
    results(*total, rows, protocol, &|row| {
        let mut parts = vec![("id", Reply::Bulk(row.name.clone()))];
        parts.extend(request.has_scores.then(|| ("score", scores::reply(row.score))));
        parts.extend(request.has_content().then(|| fields(row)));
        parts
    })
}

pub fn aggregation(total: usize, rows: &[Row], protocol: Protocol) -> Reply {
    results(total, rows, protocol, &|row| vec![fields(row)])
}

fn hybrid(total: usize, rows: &[Row], elapsed: Duration) -> Reply {
    Reply::map([
        ("total_results", Reply::count(total)),
        ("results", Reply::Array(rows.iter().map(|row| fields(row).1).collect())),
        ("warnings", EMPTY),
        ("execution_time", scores::reply(elapsed.as_micros() as f64 / 1000.0)),
    ])
}

type Named = (&'static str, Reply);

fn results(total: usize, rows: &[Row], protocol: Protocol, parts: &dyn Fn(&Row) -> Vec<Named>) -> Reply {
    if protocol == Protocol::Resp2 {
        let values = rows.iter().flat_map(parts).map(|(_, value)| value);
        return Reply::Array([Reply::count(total)].into_iter().chain(values).collect());
    }
    let results = rows.iter().map(|row| Reply::map(parts(row).into_iter().chain([("values", EMPTY)])));
    Reply::map([
        ("attributes", EMPTY),
        ("total_results", Reply::count(total)),
        ("format", Reply::status("STRING")),
        ("results", Reply::Array(results.collect())),
        ("warning", EMPTY),
    ])
}

fn fields(row: &Row) -> Named {
    let pairs = row.fields.iter().map(|(name, value)| (Reply::Bulk(name.clone()), cell(value)));
    ("extra_attributes", Reply::Pairs(pairs.collect()))
}

fn cell(value: &Cell) -> Reply {
    if let Cell::List(cells) = value {
        Reply::Array(cells.iter().map(cell).collect())
    } else {
        Reply::maybe(value.to_text())
    }
}

fn strings<'a>(words: impl IntoIterator<Item = &'a Bytes>) -> Reply {
    Reply::Array(words.into_iter().cloned().map(Reply::Bulk).collect())
}

/// The figures of Redis's own structures, which keep the others in their positions.
fn zeros(names: &'static str) -> impl Iterator<Item = Named> {
    names.split(' ').map(|name| (name, Reply::Integer(0)))
}

pub fn info(definition: &IndexDefinition, schema: &Schema, description: &Description) -> Reply {
    let Description { usage, failure, pause } = description;
    let mut scope = vec![
        ("key_type", Reply::status(if schema.kind == Kind::Json { "JSON" } else { "HASH" })),
        ("prefixes", strings(&schema.prefixes)),
        ("default_score", scores::reply(schema.score)),
    ];
    scope.extend(schema.filter.iter().map(|filter| ("filter", Reply::Bulk(filter.text.clone()))));
    let language = schema.analyzer.language();
    scope.extend((language != "english").then(|| ("default_language", Reply::status(language))));
    let (key, reason) = failure.clone().unwrap_or(("N/A".into(), "N/A".into()));
    let errors = [
        ("indexing failures", Reply::count(usage.failures as usize)),
        ("last indexing error", Reply::Bulk(reason)),
        ("last indexing error key", Reply::Bulk(key)),
        ("background indexing status", Reply::status(build_status(*pause))),
    ];
    let attributes = schema.fields.iter().map(|field| for_protocol(None, |protocol| attribute(field, protocol)));
    let mut entries = vec![
        ("index_name", Reply::text(&definition.name)),
        ("index_options", EMPTY),
        ("index_definition", Reply::map(scope)),
        ("attributes", Reply::Array(attributes.collect())),
        ("num_docs", Reply::count(usage.documents as usize)),
    ];
    entries.extend(zeros("max_doc_id num_terms num_records"));
    entries.push(("inverted_sz_mb", scores::reply(usage.bytes as f64 / f64::from(1 << 20))));
    entries.extend(zeros(
        "vector_index_sz_mb total_inverted_index_blocks offset_vectors_sz_mb doc_table_size_mb sortable_values_size_mb \
         key_table_size_mb records_per_doc_avg bytes_per_record_avg offsets_per_term_avg offset_bits_per_record_avg",
    ));
    entries.extend([
        ("hash_indexing_failures", Reply::count(usage.failures as usize)),
        ("indexing", Reply::Integer((usage.unbuilt > 0.0).into())),
        ("percent_indexed", scores::reply(1.0 - usage.unbuilt)),
        ("gc_stats", Reply::map([])),
        ("cursor_stats", Reply::map([])),
    ]);
    entries.extend(schema.analyzer.own_stop_words().map(|words| ("stopwords_list", strings(words))));
    entries.push(("Index Errors", Reply::map(errors)));
    entries.push(("aliases", Reply::Array(definition.aliases.iter().map(Reply::text).collect())));
    Reply::map(entries)
}

fn build_status(pause: Option<Pause>) -> &'static str {
    match pause {
        None => "OK",
        Some(Pause::BucketFull) => {
            "paused: the bucket has exceeded max_bytes; delete keys or indexes, or raise the limit"
        }
        Some(Pause::DiskFull) => "paused: the disks are nearly full (storage.disk_free_bytes_min); free some space",
    }
}

fn attribute(field: &Field, protocol: Protocol) -> Reply {
    let mut entries = vec![
        ("identifier", Reply::Bulk(field.identifier.clone())),
        ("attribute", Reply::Bulk(field.name.clone())),
        ("type", Reply::status(field.kind.name())),
    ];
    match &field.kind {
        FieldType::Tag { separator } => entries.push(("SEPARATOR", Reply::Bulk(Bytes::from_iter(*separator)))),
        FieldType::Text { weight } => entries.push(("WEIGHT", scores::reply(*weight))),
        FieldType::Vector(vector) => {
            entries.extend([
                ("algorithm", Reply::status(if vector.graph.is_some() { "HNSW" } else { "FLAT" })),
                ("data_type", Reply::status(vector.element_name)),
                ("dim", Reply::count(vector.dimensions)),
                ("distance_metric", Reply::status(vector.metric_name)),
            ]);
            entries
                .extend(["M", "ef_construction"].into_iter().zip(vector.graph.into_iter().flatten().map(Reply::count)));
            if vector.ef_runtime > 0 {
                entries.push(("ef_runtime", Reply::count(vector.ef_runtime)));
            }
        }
        FieldType::Numeric | FieldType::Geo => {}
    }
    let flags = field.flag_names().map(Reply::status);
    if protocol == Protocol::Resp3 {
        return Reply::map(entries.into_iter().chain([("flags", Reply::Array(flags.collect()))]));
    }
    Reply::Array(entries.into_iter().flat_map(|(name, value)| [Reply::status(name), value]).chain(flags).collect())
}
