//! Riak's data types: counters, sets, and maps of registers, counters and flags.
//!
//! They are the counters, sets and hashes of the other APIs. An update is a program of Redis commands (`operation`).

mod operation;

use actix_web::http::header::LOCATION;
use actix_web::{HttpResponse, web};
use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::collection::WRONG_TYPE;
use kv_core::key::Key;
use kv_core::request::{Answer, Failure, Options};
use kv_redis::collections::is_collection;
use kv_wire::collection::{last_number, update};
pub use operation::is_data_type;
use serde_json::json;

use self::operation::{DataType, Update, parse, to_json_members};
use super::error::{HttpError, HttpResult};
use super::object::{ObjectRequest, no_content, random_key};
use super::read_result::encode;
use super::target::{Form, bucket_path, escape};
use super::{object, properties};

const JSON: &str = "application/json";

impl ObjectRequest<'_> {
    pub async fn get_data_type(&self, key: Key) -> HttpResult {
        let Some(body) = self.render(&key).await? else {
            let name = properties::data_type(self.backend, &key.bucket).await?;
            return Ok(HttpResponse::NotFound().json(json!({ "type": name, "error": "notfound" })));
        };
        Ok(HttpResponse::Ok().content_type(JSON).body(body))
    }

    /// Without a key name, creates a random one.
    pub async fn update_data_type(&self, bucket: Bytes, name: Option<Bytes>, body: web::Payload) -> HttpResult {
        let is_new = name.is_none();
        let key = match name {
            Some(name) => Key::new(bucket, name),
            None => random_key(self.caller, bucket)?,
        };
        self.authorize_update(&key)?;
        let (first, second) = parse(&key, &self.backend.read_body(self.headers, body).await?)?;
        let is_ambiguous = second.is_some();
        // An update of the wrong type writes nothing, so the key's type chooses between two meanings.
        let mut data_type = match (self.apply(&key, first).await, second) {
            (Err(error), Some(second)) if error.is_wrong_type() => self.apply(&key, second).await?,
            (result, _) => result?,
        };
        let mut body = if self.parameters.returnbody { self.render(&key).await? } else { None };
        if self.parameters.returnbody && body.is_none() {
            if is_ambiguous && let Some(name) = properties::data_type(self.backend, &key.bucket).await? {
                data_type = name.as_str().and_then(DataType::named).unwrap_or(data_type);
            }
            body = Some(data_type.empty_json());
        }
        let mut response = match (is_new, &body) {
            (true, _) => HttpResponse::Created(),
            (false, Some(_)) => HttpResponse::Ok(),
            (false, None) => no_content(),
        };
        if is_new {
            let location = format!("{}/datatypes/{}", bucket_path(Form::New, &key.bucket), escape(&key.name));
            response.insert_header((LOCATION, location));
        }
        Ok(if let Some(body) = body { response.content_type(JSON).body(body) } else { response.finish() })
    }

    /// Riak 1.4's counters, whose bodies are plain numbers.
    pub async fn get_counter(&self, key: Key) -> HttpResult {
        let found = self.fetch_any(key, None).await?;
        match &found.values[..] {
            [] => Err(HttpError::not_found()),
            [value] => Ok(plain(parse_counter(&value.bytes).ok_or_else(|| wrong_type("it is not a counter"))?)),
            siblings => Err(Failure::Siblings { count: siblings.len() as u32 }.into()),
        }
    }

    pub async fn update_counter(&self, key: Key, body: web::Payload) -> HttpResult {
        self.authorize_update(&key)?;
        let amount = parse_counter(self.backend.read_body(self.headers, body).await?.trim_ascii());
        let amount = amount.ok_or_else(|| HttpError::bad_request("the body must be a 64-bit integer"))?;
        let sum = self.run(&key, vec![vec!["incrby".into(), amount.to_string().into()]]).await?;
        Ok(if self.parameters.returnvalue { plain(sum) } else { no_content().finish() })
    }

    /// A denied request must not make the node read its body.
    fn authorize_update(&self, key: &Key) -> HttpResult<()> {
        Ok([Right::Write, Right::Read].into_iter().try_for_each(|right| self.caller.may(Need::key(right, key)))?)
    }

    async fn apply(&self, key: &Key, Update { data_type, commands }: Update) -> HttpResult<DataType> {
        if !commands.is_empty() {
            self.run(key, commands).await?;
        }
        Ok(data_type)
    }

    async fn run(&self, key: &Key, commands: Vec<Vec<Bytes>>) -> HttpResult<i64> {
        let Options { r, pr, .. } = self.parameters.read(self.n)?;
        let options = Options { r, pr, ..self.parameters.write(&self.bucket, self.n)? };
        let Answer::Edited(edited) = self.backend.execute(self.caller, update(key.clone(), commands), options).await?
        else {
            return Err(object::unexpected_answer());
        };
        Ok(last_number(&edited.before.unwrap_or_default()).ok_or_else(object::unexpected_answer)??)
    }

    /// The JSON of a key's value, if it has one.
    async fn render(&self, key: &Key) -> HttpResult<Option<Bytes>> {
        let found = self.fetch_any(key.clone(), Some(to_json_members)).await?;
        let value = match &found.values[..] {
            [] => return Ok(None),
            [value] => value,
            siblings => return Err(Failure::Siblings { count: siblings.len() as u32 }.into()),
        };
        let unsupported = || wrong_type("it is not a counter, set or map; read it under /keys/");
        if !is_collection(value) {
            let counter = parse_counter(&value.bytes).ok_or_else(unsupported)?;
            return Ok(Some(json!({ "type": "counter", "value": counter }).to_string().into()));
        }
        if value.bytes.is_empty() {
            return Err(unsupported());
        }
        let context = found.context.filter(|_| self.parameters.include_context != Some(false));
        let context = context.map(|context| format!(",\"context\":\"{}\"", encode(&context))).unwrap_or_default();
        Ok(Some([b"{", &value.bytes[..], context.as_bytes(), b"}"].concat().into()))
    }
}

fn parse_counter(text: &[u8]) -> Option<i64> {
    str::from_utf8(text).ok()?.parse().ok()
}

fn plain(number: i64) -> HttpResponse {
    HttpResponse::Ok().content_type("text/plain").body(number.to_string())
}

fn wrong_type(reason: &str) -> HttpError {
    HttpError::wrong_type(format!("{WRONG_TYPE}: {reason}"))
}
