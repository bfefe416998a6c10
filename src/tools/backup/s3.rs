//! Backups in S3 or a compatible service.
//!
//! Each file is small enough for one request. No limit on the parts of an upload applies, and a killed backup leaves no
//! multipart upload behind.

use std::error::Error;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use std::{env, fs, io};

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as ConfigKey, Checksum};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path as ObjectPath;
use object_store::{
    Certificate, ClientConfigKey, ClientOptions, GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig,
    RetryError,
};
use reqwest::Url;
use tokio::time::timeout;

use crate::retry::with_retries;
use crate::store::{FileInfo, Listing, Store, StoreFuture};

#[cfg(test)]
mod tests;

pub const SCHEME: &str = "s3";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// A first attempt has this long, and the time of its transfer at the following rate.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 300 } else { 4000 });
const BYTES_PER_S_MIN: u64 = 128 << 10;
/// S3 sends these with the status 400 or 409, although the same request can succeed later.
const TRANSIENT_CODES: [&str; 5] =
    ["RequestTimeout", "IncompleteBody", "BadDigest", "OperationAborted", "ConditionalRequestConflict"];

pub struct S3Store {
    client: AmazonS3,
    /// A bucket with Object Lock requires a checksum header on uploads, but some other services reject it.
    checksum_client: AmazonS3,
    rejects_checksums: AtomicBool,
    /// `None` for AWS.
    endpoint: Option<Url>,
}

impl S3Store {
    /// `location` is `BUCKET/PREFIX`. This sends no request.
    pub fn open(location: &str) -> Result<S3Store, Box<dyn Error>> {
        let bucket = location.split('/').next().filter(|name| is_name(name)).ok_or("expected s3://BUCKET/PREFIX")?;
        // Only an explicit endpoint can have the scheme `http`.
        let mut options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_allow_http(true);
        if let Some(file) = env::var_os("AWS_CA_BUNDLE").filter(|file| !file.is_empty()) {
            let bundle = fs::read(&file).map_err(|error| format!("AWS_CA_BUNDLE: {}: {error}", file.display()))?;
            options =
                Certificate::from_pem_bundle(&bundle)?.into_iter().fold(options, ClientOptions::with_root_certificate);
        }
        let mut builder = AmazonS3Builder::new().with_client_options(options);
        for (name, value) in env::vars_os() {
            let name = name.to_string_lossy();
            let value = value.to_string_lossy();
            if let (true, Ok(key), value) = (name.starts_with("AWS_"), name.to_lowercase().parse(), value.trim())
                && !value.is_empty()
            {
                builder = builder.with_config(key, checked(key, value).map_err(|reason| format!("{name} {reason}"))?);
            }
        }
        let has_profile = env::var_os("AWS_PROFILE").is_some_and(|profile| !profile.is_empty());
        if has_profile && builder.get_config_value(&ConfigKey::AccessKeyId).is_none() {
            return Err("AWS_PROFILE is not supported; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".into());
        }
        S3Store::new(builder.with_bucket_name(bucket))
    }

    fn new(builder: AmazonS3Builder) -> Result<S3Store, Box<dyn Error>> {
        #[expect(deprecated, reason = "the nodes use this provider too")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        // The library's own retries omit stalled uploads and broken listings.
        let no_retries = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        let mut builder = builder.with_retry(no_retries).with_disable_bulk_delete(true);
        let endpoint =
            [ConfigKey::S3Endpoint, ConfigKey::Endpoint].iter().find_map(|key| builder.get_config_value(key));
        let endpoint = endpoint.as_deref().map(Url::parse).transpose()?;
        let mut client = builder.clone().build();
        // The system may have no CA certificates, which this endpoint does not need.
        if client.is_err() && endpoint.as_ref().is_some_and(|url| url.scheme() == "http") {
            builder = builder.with_config(ConfigKey::Client(ClientConfigKey::NoSystemCertificates), "true");
            client = builder.clone().build();
        }
        let client = client.map_err(describe)?;
        let checksum_client = builder.with_checksum_algorithm(Checksum::SHA256).build().map_err(describe)?;
        Ok(S3Store { client, checksum_client, rejects_checksums: AtomicBool::new(false), endpoint })
    }
}

impl Store for S3Store {
    fn read(&self, path: PathBuf, range: Option<Range<u64>>) -> StoreFuture<'_, Bytes> {
        Box::pin(async move {
            let object = &object_path(&path)?;
            let patience = &Patience::default();
            let range = &range;
            let get = || async move {
                let options = GetOptions::new().with_range(range.clone());
                let response = patience.limit(0, self.client.get_opts(object, options)).await?;
                patience.limit(response.range.end - response.range.start, response.bytes()).await
            };
            with_retries(is_outage, get).await
        })
    }

    fn write(&self, path: PathBuf, content: Bytes) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            if self.rejects_checksums.load(Ordering::Relaxed) {
                return put(&self.client, &path, &content).await;
            }
            let refusal = match put(&self.checksum_client, &path, &content).await {
                Err(error) if !is_outage(&error) => error,
                result => return result,
            };
            put(&self.client, &path, &content)
                .await
                .map_err(|error| if is_outage(&error) { error } else { refusal })?;
            self.rejects_checksums.store(true, Ordering::Relaxed);
            Ok(())
        })
    }

    fn list(&self, path: PathBuf) -> StoreFuture<'_, Listing> {
        Box::pin(async move {
            let object = object_path(&path)?;
            let prefix = (!object.as_ref().is_empty()).then(|| format!("{object}/"));
            let name = |path: &ObjectPath| path.filename().unwrap_or_default().to_string();
            let file = |meta: &ObjectMeta| {
                let modified_ms = meta.last_modified.timestamp_millis().try_into().unwrap_or(0);
                (name(&meta.location), FileInfo { bytes: meta.size, modified_ms })
            };
            let mut listing = Listing::default();
            let mut options = PaginatedListOptions { delimiter: Some("/".into()), ..Default::default() };
            // Each page has its own retries, because a long listing would rarely get through a throttle at once.
            loop {
                let page = request(0, || self.client.list_paginated(prefix.as_deref(), options.clone())).await?;
                listing.directories.extend(page.result.common_prefixes.iter().map(name));
                listing.files.extend(page.result.objects.iter().map(file));
                options.page_token = page.page_token.filter(|token| !token.is_empty());
                if options.page_token.is_none() {
                    return Ok(listing);
                }
            }
        })
    }

    fn delete(&self, path: PathBuf) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let object = object_path(&path)?;
            request(0, || self.client.delete(&object)).await
        })
    }

    /// Two services can have buckets of the same name.
    fn canonical_name(&self, path: &Path) -> String {
        let url = format!("{SCHEME}://{}", PathBuf::from_iter(path.components().skip(1)).display());
        match &self.endpoint {
            Some(endpoint) => format!("{url} at {}", endpoint.origin().ascii_serialization()),
            None => url,
        }
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

/// Rejects a setting that would make an invalid URL or header.
fn checked(key: ConfigKey, value: &str) -> Result<String, &'static str> {
    match key {
        ConfigKey::Endpoint | ConfigKey::S3Endpoint => {
            let url = Url::parse(value).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
            Ok(url.ok_or("must be a URL such as https://s3.example.com")?.as_str().trim_end_matches('/').into())
        }
        ConfigKey::Region | ConfigKey::DefaultRegion if !is_name(value) => Err("must be a name such as eu-west-1"),
        ConfigKey::AccessKeyId | ConfigKey::Token if !value.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err("contains an invalid character")
        }
        _ => Ok(value.into()),
    }
}

async fn put(client: &AmazonS3, url: &Path, content: &Bytes) -> io::Result<()> {
    let object = object_path(url)?;
    request(content.len() as u64, || client.put(&object, content.clone().into())).await.map(drop)
}

fn object_path(url: &Path) -> io::Result<ObjectPath> {
    // The first two components are the scheme and the bucket.
    ObjectPath::parse(PathBuf::from_iter(url.components().skip(2)).to_string_lossy()).map_err(io::Error::other)
}

/// Sends a request that transfers about `bytes`, with retries.
async fn request<T, F: Future<Output = object_store::Result<T>>>(bytes: u64, send: impl Fn() -> F) -> io::Result<T> {
    let patience = Patience::default();
    with_retries(is_outage, || patience.limit(bytes, send())).await
}

/// The time limit of one request's attempts. The library has only one limit for all requests, which must fit the
/// largest upload.
#[derive(Default)]
struct Patience {
    stalls: AtomicU32,
}

impl Patience {
    async fn limit<T>(&self, bytes: u64, attempt: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        // The limit doubles after each stall, so that a slow service or link still gets through.
        let factor = 2u32.saturating_pow(self.stalls.load(Ordering::Relaxed));
        let limit = (RESPONSE_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_S_MIN)).saturating_mul(factor);
        let Ok(result) = timeout(limit, attempt).await else {
            self.stalls.fetch_add(1, Ordering::Relaxed);
            return Err(io::Error::new(io::ErrorKind::TimedOut, format!("S3 has not answered within {limit:?}")));
        };
        result.map_err(describe)
    }
}

fn is_outage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::TimedOut
}

/// Prefers the server's own message to the whole response, and adds the cause of a failed connection.
fn describe(error: object_store::Error) -> io::Error {
    let text = error.to_string();
    let element = |name| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let causes = || std::iter::successors(error.source(), |cause| (*cause).source());
    let cause = causes().last().map(ToString::to_string).unwrap_or_default();
    let status = causes().find_map(|cause| cause.downcast_ref::<RetryError>()?.status());
    let transport = causes().find_map(|cause| cause.downcast_ref::<HttpError>()).map(HttpError::kind);
    // The library hides the types of TLS and XML errors.
    let is_untrusted = status.is_none() && cause.contains("certificate");
    let is_transient = match status.map(|status| status.as_u16()) {
        Some(501 | 507) => false,
        Some(408 | 429 | 500..) => true,
        Some(_) => element("Code").is_some_and(|code| TRANSIENT_CODES.contains(&code)),
        None if text.contains("invalid list response") => true,
        None => !is_untrusted && transport.is_some_and(|kind| kind != HttpErrorKind::InvalidRequest),
    };
    let message = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("S3 replied {code}: {message}"),
        _ if is_untrusted => format!("{cause}; install the package ca-certificates, or set AWS_CA_BUNDLE"),
        _ if !text.contains(&cause) => format!("{text}: {cause}; check the AWS_* variables"),
        _ => text.clone(),
    };
    let kind = match error {
        object_store::Error::NotFound { .. } if element("Code") != Some("NoSuchBucket") => io::ErrorKind::NotFound,
        _ if is_transient => io::ErrorKind::TimedOut,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, message)
}
