//! Reads the TTLs of hash fields, which Redis has since 7.4 and Valkey since 9.0, and finds those of set members,
//! which Redis has since 8.12.

use bytes::Bytes;
use kv_client::{AnyContents, Contents};

use super::budget::PAGE_ELEMENTS_MAX;
use super::error::{Error, reply};
use super::reader::Reader;
use super::types::{MISSING, command, expiry};
use crate::dataset::Found;
use crate::entry::{Data, Value};

/// What the server needs for a field in a request and in its reply, besides the name.
const FIELD_BYTES: usize = 64;

/// For each field of a hash, its expiry, or `None` if the field is gone. The error is the server's reply.
type Expiries = Result<Vec<Option<Option<u64>>>, String>;

/// How to ask for the TTLs of a type's elements.
struct Query {
    command: &'static str,
    keyword: &'static str,
    names: fn(&Found) -> Vec<&[u8]>,
}

const FIELDS: Query = Query {
    command: "HPTTL",
    keyword: "FIELDS",
    names: |found| fields_of(found).iter().map(|(field, _)| &field[..]).collect(),
};
const MEMBERS: Query = Query { command: "SPTTL", keyword: "MEMBERS", names: members_of };

/// Completes the hashes among `found`, and skips a set whose members expire. Small keys share a round trip.
pub fn add(reader: &mut Reader, found: &mut [(Vec<u8>, Found)]) -> Result<(), Error> {
    for (expiries, (_, found)) in read(reader, &MEMBERS, found)?.into_iter().zip(&mut *found) {
        match expiries {
            Ok(expiries) if expiries.iter().flatten().all(Option::is_none) => {}
            Ok(_) => *found = Found::Skipped("KV does not support a set whose members have TTLs".into()),
            Err(reason) => *found = Found::Skipped(format!("Redis refused to read the TTLs of its members: {reason}")),
        }
    }
    for (expiries, (_, found)) in read(reader, &FIELDS, found)?.into_iter().zip(found) {
        match expiries {
            Ok(expiries) if expiries.iter().all(|expiry| *expiry == Some(None)) => {}
            Ok(expiries) => {
                let fields = fields_of(found).iter().cloned().zip(expiries);
                let live = fields.filter_map(|((field, value), at_ms)| Some((field, value, at_ms?))).collect();
                if let Found::Value(value) = found {
                    value.data = Data::Collection(AnyContents::hash(live));
                }
            }
            Err(reason) => *found = Found::Skipped(format!("Redis refused to read the TTLs of its fields: {reason}")),
        }
    }
    Ok(())
}

/// Tries the command without arguments, because an error would repeat them and the client library needs it in UTF-8.
fn may_exist(reader: &mut Reader, command: &'static str) -> Result<bool, Error> {
    if reader.latest.lacks_field_ttls() {
        return Ok(false);
    }
    if !reader.has_ttl_command.contains_key(command) {
        let reason = reply(reader.server.query::<()>(redis::cmd(command)))?.err().unwrap_or_default().to_lowercase();
        reader.has_ttl_command.insert(command, !reason.contains("unknown command") && !reason.contains("unsupported"));
    }
    Ok(reader.has_ttl_command[command])
}

/// Empty if no element can have a TTL.
fn read(reader: &mut Reader, query: &Query, found: &[(Vec<u8>, Found)]) -> Result<Vec<Expiries>, Error> {
    let names = |index: usize| (query.names)(&found[index].1).into_iter().map(move |name| (index, name));
    let mut fields = (0..found.len()).flat_map(names).peekable();
    if fields.peek().is_none() || !may_exist(reader, query.command)? {
        return Ok(vec![]);
    }
    let mut expiries: Vec<Expiries> = vec![Ok(vec![]); found.len()];
    while fields.peek().is_some() {
        let mut room = reader.budget()?.reply_bytes;
        let mut batch = vec![];
        while let Some((index, field)) = fields.next_if(|_| room > 0) {
            room = room.saturating_sub(FIELD_BYTES + field.len());
            batch.push((index, field));
        }
        let requests = || batch.chunk_by(|a, b| a.0 == b.0).flat_map(|hash| hash.chunks(PAGE_ELEMENTS_MAX));
        reader.server.send(requests().map(|request| {
            let names = Vec::from_iter(request.iter().map(|(_, field)| *field));
            command(query.command, &found[request[0].0].0).arg(query.keyword).arg(names.len()).arg(names).take()
        }))?;
        for request in requests() {
            match (reply(reader.server.receive::<Vec<i64>>())?, &mut expiries[request[0].0]) {
                (Ok(ttls), Ok(expiries)) if ttls.len() == request.len() => {
                    expiries.extend(ttls.into_iter().map(|ttl_ms| (ttl_ms != MISSING).then(|| expiry(ttl_ms))))
                }
                (_, Err(_)) => {}
                (refused, expiries) => *expiries = Err(refused.err().unwrap_or("unexpected reply".into())),
            }
        }
    }
    Ok(expiries)
}

fn fields_of(found: &Found) -> &[(Bytes, Bytes)] {
    match found {
        Found::Value(Value { data: Data::Collection(AnyContents::Plain(Contents::Hash(fields))), .. }) => fields,
        _ => &[],
    }
}

fn members_of(found: &Found) -> Vec<&[u8]> {
    match found {
        Found::Value(Value { data: Data::Collection(AnyContents::Plain(Contents::Set(members))), .. }) => {
            members.iter().map(|member| &member[..]).collect()
        }
        _ => vec![],
    }
}
