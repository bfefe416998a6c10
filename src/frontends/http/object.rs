//! Handlers that read, write and delete a key.

use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderMap, HeaderName, LOCATION};
use actix_web::{HttpResponse, HttpResponseBuilder, web};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::bucket::{BucketSettings, OnSiblings, QuorumSize};
use kv_core::collection::AnyContents;
use kv_core::key::Key;
use kv_core::request::{Answer, Change, Condition, Edit, Edited, Lifetime, Operation, Options};
use kv_core::version::Context;
use kv_json::collection::{Binary, CollectionJson};
use kv_node::clients::access::Caller;
use kv_redis::collections::Render;

use super::backend::Backend;
use super::conditions::{Conditions, Verdict};
use super::error::{HttpError, HttpResult};
use super::metadata::Metadata;
use super::parameters::Parameters;
use super::read_result::{ReadResult, ResponseFormat, VCLOCK, encode};
use super::target::{Form, key_path};

/// Makes a write conditional on the key being unchanged since this context.
const IF_NOT_MODIFIED: HeaderName = HeaderName::from_static("x-riak-if-not-modified");

/// Attempts before a contended conditional write gives up.
const ATTEMPTS_MAX: usize = 20;

pub struct ObjectRequest<'r> {
    pub(super) backend: &'r Backend,
    pub(super) caller: &'r Caller,
    pub(super) headers: &'r HeaderMap,
    form: Form,
    pub(super) parameters: Parameters,
    pub(super) bucket: BucketSettings,
    /// The bucket's effective N.
    pub(super) n: u8,
}

const PLAIN: &str = "text/plain";

/// A 204 response. Riak sets a content type even without a body, and its clients read it.
pub fn no_content() -> HttpResponseBuilder {
    let mut response = HttpResponse::NoContent();
    response.content_type(PLAIN);
    response
}

impl<'r> ObjectRequest<'r> {
    pub fn new(
        backend: &'r Backend,
        caller: &'r Caller,
        headers: &'r HeaderMap,
        form: Form,
        parameters: Parameters,
        bucket: &[u8],
    ) -> HttpResult<Self> {
        let (bucket, n) = backend.with_node(|node| {
            let view = node.ring.load();
            let (bucket, replication) = (view.buckets.settings(bucket).clone(), view.ring.replication);
            let n = bucket.n.unwrap_or(replication).min(replication);
            (bucket, n)
        })?;
        Ok(ObjectRequest { backend, caller, headers, form, parameters, bucket, n })
    }

    pub async fn get(self, key: Key) -> HttpResult {
        let found = self.fetch_any(key, Some(to_json)).await?;
        match Conditions::of(self.headers).evaluate(found.validators().as_ref(), true) {
            Verdict::Met => found.respond(StatusCode::OK, &self.format()),
            Verdict::NotModified => Ok(found.not_modified()),
            Verdict::Failed(header) => Err(precondition_failed(header)),
        }
    }

    pub async fn put(self, key: Key, body: web::Payload) -> HttpResult {
        let context = self.store(&key, body).await?;
        if self.parameters.returnbody {
            return self.respond_with_body(key, context, StatusCode::OK).await;
        }
        Ok(written(&mut no_content(), context.as_ref()))
    }

    /// Stores the value under a random key, which `Location` returns.
    pub async fn create(self, bucket: Bytes, body: web::Payload) -> HttpResult {
        let key = random_key(self.caller, bucket)?;
        let location = key_path(self.form, &key);
        let context = self.store(&key, body).await?;
        let mut response = match self.parameters.returnbody {
            true => self.respond_with_body(key, context, StatusCode::CREATED).await?,
            false => written(HttpResponse::Created().content_type(PLAIN), context.as_ref()),
        };
        let location = location.try_into().expect("escaped paths are text");
        response.headers_mut().insert(LOCATION, location);
        Ok(response)
    }

    /// Deletes the values that the request's context covers, or else those that a read finds now.
    pub async fn delete(mut self, key: Key) -> HttpResult {
        self.caller.may(Need::key(Right::Write, &key))?;
        self.parameters = self.parameters.delete();
        let options = self.parameters.write(&self.bucket, self.n)?;
        if self.is_conditional() {
            self.change_if(&key, Change::Delete, options).await?;
            return Ok(no_content().finish());
        }
        let mut seen = None;
        // A client without read permission must not learn whether the key existed.
        if self.caller.could(Need::key(Right::Read, &key)) {
            let found = self.fetch_any(key.clone(), None).await?;
            if found.values.is_empty() {
                return Err(found.not_found());
            }
            // A transactional bucket would refuse this context after a concurrent write.
            seen = found.context.filter(|_| !self.bucket.transactions);
        }
        let context = context(self.headers, &VCLOCK)?.or(seen);
        self.backend.execute(self.caller, Operation::Delete { key, context }, options).await?;
        Ok(no_content().finish())
    }

    /// Writes the body. Returns the new context, unless it would cover values that the client has not seen.
    async fn store(&self, key: &Key, body: web::Payload) -> HttpResult<Option<Bytes>> {
        // Check both permissions first, so that a denied request neither reads a body nor writes.
        self.caller.may(Need::key(Right::Write, key))?;
        if self.parameters.returnbody {
            self.caller.may(Need::key(Right::Read, key))?;
        }
        let options = self.parameters.write(&self.bucket, self.n)?;
        let metadata = Some(Metadata::of(self.headers)?.encode());
        let context = context(self.headers, &VCLOCK)?;
        let value = self.backend.read_value(&key.bucket, self.headers, body).await?;
        if self.is_conditional() {
            let change = Change::Put { value, metadata, lifetime: Lifetime::Unlimited };
            return self.change_if(key, change, options).await;
        }
        let put = Operation::Put { key: key.clone(), value, metadata, context, ttl_ms: None, blind: None };
        match self.backend.execute(self.caller, put, options).await? {
            Answer::Written { context, .. } => Ok(Some(context)),
            Answer::Read { .. } | Answer::Edited(_) => Err(unexpected_answer()),
        }
    }

    fn is_conditional(&self) -> bool {
        Conditions::of(self.headers).any() || self.headers.contains_key(&IF_NOT_MODIFIED)
    }

    /// Reads the key, evaluates the preconditions and applies `change` with a compare-and-set. Retries on contention.
    async fn change_if(&self, key: &Key, change: Change, options: Options) -> HttpResult<Option<Bytes>> {
        let majority = Some(QuorumSize::Quorum);
        // The leader of a transactional bucket needs no lease.
        let strict = !self.bucket.transactions;
        let read = Options { r: majority, strict, timeout_ms: options.timeout_ms, ..Options::default() };
        for _ in 0..ATTEMPTS_MAX {
            let found = self.fetch(key.clone(), read.clone()).await?;
            self.check(&found)?;
            if change == Change::Delete && found.values.is_empty() {
                return Err(found.not_found());
            }
            let condition = Condition::Unchanged { since: found.context };
            let edited = self.change_once(key.clone(), condition, change.clone(), options.clone()).await?;
            if edited.done {
                return Ok(edited.context);
            }
        }
        Err(HttpError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "too many concurrent writes to this key; nothing was written, retry later",
        ))
    }

    /// Applies `change` if `condition` holds.
    pub(super) async fn change_once(
        &self,
        key: Key,
        condition: Condition,
        change: Change,
        options: Options,
    ) -> HttpResult<Edited> {
        // Use the quorums of an ordinary write. An edit needs a majority in any case.
        let options =
            Options { w: options.w.or(Some(self.bucket.w)), pw: options.pw.or(Some(self.bucket.pw)), ..options };
        let edit = Edit { condition, change, fetch: false, on_siblings: OnSiblings::Newest };
        match self.backend.execute(self.caller, Operation::Edit { key, edit }, options).await? {
            Answer::Edited(edited) => Ok(edited),
            Answer::Read { .. } | Answer::Written { .. } => Err(unexpected_answer()),
        }
    }

    /// The response for `returnbody=true`.
    async fn respond_with_body(&self, key: Key, context: Option<Bytes>, status: StatusCode) -> HttpResult {
        let found = self.fetch_any(key, Some(to_json)).await?;
        if found.values.is_empty() {
            // The key was deleted meanwhile, or the replicas that answered do not have the write yet.
            return Ok(written(&mut no_content(), context.as_ref()));
        }
        found.respond(status, &self.format())
    }

    /// Fails on a collection.
    async fn fetch(&self, key: Key, options: Options) -> HttpResult<ReadResult> {
        let answer = self.backend.execute(self.caller, Operation::Get { key: key.clone() }, options).await?;
        read_result(key, answer)
    }

    /// Reads with the request's quorums. The value of a collection is the output of `render`, or else empty.
    pub(super) async fn fetch_any(&self, key: Key, render: Option<Render>) -> HttpResult<ReadResult> {
        let options = self.parameters.read(self.n)?;
        match self.fetch(key.clone(), options.clone()).await {
            Err(error) if error.is_wrong_type() => {
                let answer = Box::pin(self.backend.read_any(self.caller, key.clone(), options, render)).await?;
                read_result(key, answer)
            }
            found => found,
        }
    }

    /// Evaluates the preconditions of a write.
    fn check(&self, found: &ReadResult) -> HttpResult<()> {
        if let Verdict::Failed(header) = Conditions::of(self.headers).evaluate(found.validators().as_ref(), false) {
            return Err(precondition_failed(header));
        }
        let is_unknown = found.context.is_none() && self.headers.contains_key(&IF_NOT_MODIFIED);
        if is_unknown || self.changed_since(&IF_NOT_MODIFIED, found)? {
            return Err(modified(&IF_NOT_MODIFIED));
        }
        // The change replaces all siblings, so the client must have seen all of them.
        if !found.values.is_empty() && self.changed_since(&VCLOCK, found)? {
            return Err(modified(&VCLOCK));
        }
        Ok(())
    }

    /// Whether the key has changed since the context in header `name`. False if the header is absent.
    fn changed_since(&self, name: &HeaderName, found: &ReadResult) -> HttpResult<bool> {
        let Some(seen) = context(self.headers, name)? else { return Ok(false) };
        let bad = |_| HttpError::bad_request(format!("{name}: not a valid X-Riak-Vclock for this key"));
        let seen = Context::decode(&seen, &found.key).map_err(bad)?;
        let present = found.context.as_ref().map(|context| Context::decode(context, &found.key)).transpose();
        Ok(present.map_err(bad)?.is_some_and(|present| !seen.dominates(&present)))
    }

    fn format(&self) -> ResponseFormat<'_> {
        ResponseFormat { form: self.form, vtag: self.parameters.vtag.as_deref(), headers: self.headers }
    }
}

/// Needs the permission to write the whole bucket.
pub fn random_key(caller: &Caller, bucket: Bytes) -> HttpResult<Key> {
    caller.may(Need::Bucket(Right::Write, &bucket))?;
    let name: u128 = rand::random();
    Ok(Key::new(bucket, format!("{name:032x}")))
}

/// Decodes the base64 context in a header.
pub fn context(headers: &HeaderMap, name: &HeaderName) -> HttpResult<Option<Bytes>> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let decoded = BASE64_STANDARD.decode(value.as_bytes().trim_ascii());
    decoded.map(|context| Some(context.into())).map_err(|error| HttpError::bad_request(format!("{name}: {error}")))
}

fn read_result(key: Key, answer: Answer) -> HttpResult<ReadResult> {
    match answer {
        Answer::Read { values, context, .. } => Ok(ReadResult { key, values, context }),
        Answer::Written { .. } | Answer::Edited(_) => Err(unexpected_answer()),
    }
}

pub fn to_json(contents: AnyContents) -> Bytes {
    serde_json::to_vec(&CollectionJson(contents, Binary::Base64)).expect("JSON serializes into memory").into()
}

fn written(response: &mut HttpResponseBuilder, context: Option<&Bytes>) -> HttpResponse {
    if let Some(context) = context {
        response.insert_header((VCLOCK, encode(context)));
    }
    response.finish()
}

fn precondition_failed(header: &str) -> HttpError {
    HttpError::new(StatusCode::PRECONDITION_FAILED, format!("precondition failed: {header}"))
}

fn modified(header: &HeaderName) -> HttpError {
    HttpError::new(StatusCode::CONFLICT, format!("modified: the key has changed since {header}; read it again"))
}

pub fn unexpected_answer() -> HttpError {
    HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, "the coordinator returned an unexpected response")
}
