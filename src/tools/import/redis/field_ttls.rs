//! Reads the TTLs of hash fields, which Redis has since 7.4 and Valkey since 9.0.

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

/// Completes the hashes among `found`. Small ones share a round trip.
pub fn add(reader: &mut Reader, found: &mut [(Vec<u8>, Found)]) -> Result<(), Error> {
    if found.iter().all(|(_, found)| fields_of(found).is_empty()) || !may_exist(reader)? {
        return Ok(());
    }
    let expiries = read(reader, found)?;
    for ((_, found), expiries) in found.iter_mut().zip(expiries) {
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
fn may_exist(reader: &mut Reader) -> Result<bool, Error> {
    if reader.latest.lacks_field_ttls() {
        return Ok(false);
    }
    if reader.may_have_field_ttls.is_none() {
        let reason = reply(reader.server.query::<()>(redis::cmd("HPTTL")))?.err().unwrap_or_default().to_lowercase();
        reader.may_have_field_ttls = Some(!reason.contains("unknown command") && !reason.contains("unsupported"));
    }
    Ok(reader.may_have_field_ttls == Some(true))
}

fn read(reader: &mut Reader, found: &[(Vec<u8>, Found)]) -> Result<Vec<Expiries>, Error> {
    let mut expiries: Vec<Expiries> = vec![Ok(vec![]); found.len()];
    let names = |index: usize| fields_of(&found[index].1).iter().map(move |(field, _)| (index, &field[..]));
    let mut fields = (0..found.len()).flat_map(names).peekable();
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
            command("HPTTL", &found[request[0].0].0).arg("FIELDS").arg(names.len()).arg(names).take()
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
