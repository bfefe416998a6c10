//! Objects: reading, writing and deleting what a key holds.

use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderMap, HeaderName, LOCATION};
use actix_web::{HttpResponse, HttpResponseBuilder, web};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use rand::{Rng, TryRngCore};

use super::conditions::{Conditions, Verdict};
use super::desk::Desk;
use super::found::{Found, VCLOCK, Wanted, encode};
use super::metadata::Metadata;
use super::parameters::Parameters;
use super::refusal::Refusal;
use super::target::{Form, key_path};
use crate::core::access::{Need, Right};
use crate::core::bucket::{Bucket, OnSiblings, QuorumSize};
use crate::core::key::Key;
use crate::core::request::{Answer, Change, Condition, Edit, Lifetime, Operation, Options};
use crate::core::version::Context;
use crate::node::access::Caller;

/// A write only if nothing was written since this context.
const IF_NOT_MODIFIED: HeaderName = HeaderName::from_static("x-riak-if-not-modified");

/// How often a write is judged whose key others write meanwhile.
const JUDGED_MAX: usize = 20;

/// A request for a key.
pub struct ObjectRequest<'r> {
    desk: &'r Desk,
    caller: &'r Caller,
    headers: &'r HeaderMap,
    form: Form,
    parameters: Parameters,
    bucket: Bucket,
    /// Replicas of the bucket.
    n: u8,
}

const PLAIN: &str = "text/plain";

/// Done, and nothing to say. Riak names a type even then, and its clients look at it.
pub fn done() -> HttpResponseBuilder {
    let mut done = HttpResponse::NoContent();
    done.content_type(PLAIN);
    done
}

impl<'r> ObjectRequest<'r> {
    /// Reads what all requests for a key of `bucket` have.
    pub fn new(
        desk: &'r Desk,
        caller: &'r Caller,
        headers: &'r HeaderMap,
        form: Form,
        parameters: Parameters,
        bucket: &[u8],
    ) -> Result<Self, Refusal> {
        let (bucket, n) = desk.with(|node| {
            let view = node.ring.load();
            let (bucket, replication) = (view.buckets.get(bucket).clone(), view.ring.replication);
            let n = bucket.n.unwrap_or(replication).min(replication);
            (bucket, n)
        })?;
        Ok(ObjectRequest { desk, caller, headers, form, parameters, bucket, n })
    }

    /// What the key holds.
    pub async fn get(self, key: Key) -> Result<HttpResponse, Refusal> {
        let found = self.fetch(key, self.parameters.read(self.n)?).await?;
        match Conditions::of(self.headers).judge(found.present().as_ref(), true) {
            Verdict::Met => found.respond(StatusCode::OK, &self.wanted()),
            Verdict::NotModified => Ok(found.not_modified()),
            Verdict::Failed(header) => Err(failed(header)),
        }
    }

    /// Writes a new value, and answers with what the key holds then if that is asked for.
    pub async fn put(self, key: Key, body: web::Payload) -> Result<HttpResponse, Refusal> {
        let context = self.store(&key, body).await?;
        if self.parameters.returnbody {
            return self.returned(key, context, StatusCode::OK).await;
        }
        Ok(written(&mut done(), context.as_ref()))
    }

    /// Writes a value under a new key of `bucket`, and says which.
    pub async fn create(self, bucket: Bytes, body: web::Payload) -> Result<HttpResponse, Refusal> {
        self.caller.may(Need::Bucket(Right::Write, &bucket))?;
        let name: u128 = rand::rngs::OsRng.unwrap_err().random();
        let key = Key::new(bucket, format!("{name:032x}"));
        let location = key_path(self.form, &key);
        let context = self.store(&key, body).await?;
        let mut response = match self.parameters.returnbody {
            true => self.returned(key, context, StatusCode::CREATED).await?,
            false => written(HttpResponse::Created().content_type(PLAIN), context.as_ref()),
        };
        let location = location.try_into().expect("escaped paths are text");
        response.headers_mut().insert(LOCATION, location);
        Ok(response)
    }

    /// Deletes what the caller has read; without a context, what the key holds now.
    pub async fn delete(mut self, key: Key) -> Result<HttpResponse, Refusal> {
        self.caller.may(Need::key(Right::Write, &key))?;
        self.parameters = self.parameters.delete();
        let options = self.parameters.write(&self.bucket, self.n)?;
        if self.is_conditional() {
            self.change(&key, Change::Delete, options).await?;
            return Ok(done().finish());
        }
        let mut seen = None;
        // Who may not read is not told whether there was something.
        if self.caller.could(Need::key(Right::Read, &key)) {
            let found = self.fetch(key.clone(), self.parameters.read(self.n)?).await?;
            if found.values.is_empty() {
                return Err(found.nothing());
            }
            seen = found.context;
        }
        let context = context(self.headers, &VCLOCK)?.or(seen);
        self.desk.ask(self.caller, Operation::Delete { key, context }, options).await?;
        Ok(done().finish())
    }

    /// Writes the body under `key`; the context of the write, if it covers nothing that the writer has not seen.
    async fn store(&self, key: &Key, body: web::Payload) -> Result<Option<Bytes>, Refusal> {
        // Before a body is taken in, and so that nothing is written and then refused.
        self.caller.may(Need::key(Right::Write, key))?;
        if self.parameters.returnbody {
            self.caller.may(Need::key(Right::Read, key))?;
        }
        let options = self.parameters.write(&self.bucket, self.n)?;
        let metadata = Some(Metadata::of(self.headers)?.encode());
        let context = context(self.headers, &VCLOCK)?;
        let value = self.desk.read(self.headers, body).await?;
        if self.is_conditional() {
            let change = Change::Put { value, metadata, lifetime: Lifetime::Unlimited };
            return self.change(key, change, options).await;
        }
        let put = Operation::Put { key: key.clone(), value, metadata, context, ttl_ms: None, blind: None };
        match self.desk.ask(self.caller, put, options).await? {
            Answer::Written { context, .. } => Ok(Some(context)),
            Answer::Read { .. } | Answer::Edited(_) => Err(strange()),
        }
    }

    /// Whether it depends on what the key holds.
    fn is_conditional(&self) -> bool {
        Conditions::of(self.headers).any() || self.headers.contains_key(&IF_NOT_MODIFIED)
    }

    /// Changes what the key holds if the conditions hold for it, and only if nobody has written since that was judged.
    async fn change(&self, key: &Key, change: Change, options: Options) -> Result<Option<Bytes>, Refusal> {
        // As sure as a plain write, and held by a majority at least.
        let (w, pw) = (options.w.or(Some(self.bucket.w)), options.pw.or(Some(self.bucket.pw)));
        let options = Options { w, pw, ..options };
        let majority = Some(QuorumSize::Quorum);
        let read = Options { r: majority, strict: true, timeout_ms: options.timeout_ms, ..Options::default() };
        for _ in 0..JUDGED_MAX {
            let found = self.fetch(key.clone(), read.clone()).await?;
            self.check(&found)?;
            if change == Change::Delete && found.values.is_empty() {
                return Err(found.nothing());
            }
            let condition = Condition::Unchanged { since: found.context };
            let edit = Edit { condition, change: change.clone(), fetch: false, on_siblings: OnSiblings::Newest };
            match self.desk.ask(self.caller, Operation::Edit { key: key.clone(), edit }, options.clone()).await? {
                Answer::Edited(edited) if edited.done => return Ok(edited.context),
                Answer::Edited(_) => {}
                Answer::Read { .. } | Answer::Written { .. } => return Err(strange()),
            }
        }
        Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "others write the key all the time; nothing was done"))
    }

    /// What the key holds after a write.
    async fn returned(&self, key: Key, context: Option<Bytes>, status: StatusCode) -> Result<HttpResponse, Refusal> {
        let found = self.fetch(key, self.parameters.read(self.n)?).await?;
        if found.values.is_empty() {
            // Somebody has deleted it since, or the replicas asked have yet to hear of it.
            return Ok(written(&mut done(), context.as_ref()));
        }
        found.respond(status, &self.wanted())
    }

    async fn fetch(&self, key: Key, options: Options) -> Result<Found, Refusal> {
        match self.desk.ask(self.caller, Operation::Get { key: key.clone() }, options).await? {
            Answer::Read { values, context, .. } => Ok(Found { key, values, context }),
            Answer::Written { .. } | Answer::Edited(_) => Err(strange()),
        }
    }

    /// Whether what was found may be changed.
    fn check(&self, found: &Found) -> Result<(), Refusal> {
        if let Verdict::Failed(header) = Conditions::of(self.headers).judge(found.present().as_ref(), false) {
            return Err(failed(header));
        }
        let is_unknown = found.context.is_none() && self.headers.contains_key(&IF_NOT_MODIFIED);
        if is_unknown || self.is_behind(&IF_NOT_MODIFIED, found)? {
            return Err(modified(&IF_NOT_MODIFIED));
        }
        // The change replaces all that is there, which must not be more than the caller has seen.
        if !found.values.is_empty() && self.is_behind(&VCLOCK, found)? {
            return Err(modified(&VCLOCK));
        }
        Ok(())
    }

    /// Whether something was written since the context in this header, if there is one.
    fn is_behind(&self, name: &HeaderName, found: &Found) -> Result<bool, Refusal> {
        let Some(seen) = context(self.headers, name)? else { return Ok(false) };
        let bad = |_| Refusal::bad(format!("{name}: it is no X-Riak-Vclock of this key"));
        let seen = Context::decode(&seen, &found.key).map_err(bad)?;
        let present = found.context.as_ref().map(|context| Context::decode(context, &found.key)).transpose();
        Ok(present.map_err(bad)?.is_some_and(|present| !seen.dominates(&present)))
    }

    fn wanted(&self) -> Wanted<'_> {
        Wanted { form: self.form, vtag: self.parameters.vtag.as_deref(), headers: self.headers }
    }
}

/// The context in a header, if it is there.
pub fn context(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Bytes>, Refusal> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let decoded = BASE64_STANDARD.decode(value.as_bytes().trim_ascii());
    decoded.map(|context| Some(context.into())).map_err(|error| Refusal::bad(format!("{name}: {error}")))
}

/// The answer to a write, with its context if there is one to go on with.
fn written(response: &mut HttpResponseBuilder, context: Option<&Bytes>) -> HttpResponse {
    if let Some(context) = context {
        response.insert_header((VCLOCK, encode(context)));
    }
    response.finish()
}

fn failed(header: &str) -> Refusal {
    Refusal::new(StatusCode::PRECONDITION_FAILED, format!("{header} does not hold"))
}

fn modified(header: &HeaderName) -> Refusal {
    Refusal::new(StatusCode::CONFLICT, format!("modified: the key was written since ({header})"))
}

/// The node answered another question.
fn strange() -> Refusal {
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "a read was answered as a write, or a write as a read")
}
