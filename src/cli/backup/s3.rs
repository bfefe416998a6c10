//! Backups in S3 or a compatible service.
//!
//! Each file is small enough for one request. No limit on the parts of an upload applies, and a killed backup leaves no
//! multipart upload behind.

use std::error::Error;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, io};

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as ConfigKey};
use object_store::path::Path as ObjectPath;
use object_store::{Certificate, ClientOptions, GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig};
use reqwest::Url;

use super::place::{FileInfo, Listing, Store, StoreFuture};

pub const SCHEME: &str = "s3";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
const RETRIES_MAX: usize = 15;

pub struct S3Store(AmazonS3);

impl S3Store {
    /// `location` is `BUCKET/PREFIX`. This sends no request.
    pub fn open(location: &str) -> Result<S3Store, Box<dyn Error>> {
        let bucket = location.split('/').next().filter(|name| is_name(name)).ok_or("expected s3://BUCKET/PREFIX")?;
        #[expect(deprecated, reason = "the nodes use this provider too")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        // Only an explicit endpoint can have the scheme `http`.
        let mut options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_allow_http(true);
        if let Some(file) = env::var_os("AWS_CA_BUNDLE").filter(|file| !file.is_empty()) {
            let bundle = fs::read(&file).map_err(|error| format!("AWS_CA_BUNDLE: {}: {error}", file.display()))?;
            options =
                Certificate::from_pem_bundle(&bundle)?.into_iter().fold(options, ClientOptions::with_root_certificate);
        }
        let mut builder = AmazonS3Builder::new().with_client_options(options);
        for (name, value) in env::vars_os() {
            let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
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
        let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: 3 * REQUEST_TIMEOUT, ..Default::default() };
        Ok(S3Store(builder.with_bucket_name(bucket).with_retry(retry).with_disable_bulk_delete(true).build()?))
    }
}

impl Store for S3Store {
    fn read(&self, path: PathBuf, range: Option<Range<u64>>) -> StoreFuture<'_, Bytes> {
        request(
            async move { self.0.get_opts(&object(&path)?, GetOptions::new().with_range(range)).await?.bytes().await },
        )
    }

    fn write(&self, path: PathBuf, content: Bytes) -> StoreFuture<'_, ()> {
        request(async move { self.0.put(&object(&path)?, content.into()).await.map(drop) })
    }

    fn list(&self, path: PathBuf) -> StoreFuture<'_, Listing> {
        request(async move {
            let listed = self.0.list_with_delimiter(Some(&object(&path)?)).await?;
            let name = |path: &ObjectPath| path.filename().unwrap_or_default().to_string();
            let file = |meta: &ObjectMeta| {
                let modified_ms = meta.last_modified.timestamp_millis().try_into().unwrap_or(0);
                (name(&meta.location), FileInfo { bytes: meta.size, modified_ms })
            };
            let directories = listed.common_prefixes.iter().map(name).collect();
            Ok(Listing { directories, files: listed.objects.iter().map(file).collect() })
        })
    }

    fn delete(&self, path: PathBuf) -> StoreFuture<'_, ()> {
        request(async move { self.0.delete(&object(&path)?).await })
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

/// Drops the scheme and the bucket.
fn object(url: &Path) -> object_store::Result<ObjectPath> {
    Ok(ObjectPath::parse(PathBuf::from_iter(url.components().skip(2)).to_string_lossy())?)
}

fn request<'a, T>(future: impl Future<Output = object_store::Result<T>> + Send + 'a) -> StoreFuture<'a, T> {
    Box::pin(async { future.await.map_err(describe) })
}

/// Prefers the server's own message to the whole response, and adds the cause of a failed connection.
fn describe(error: object_store::Error) -> io::Error {
    let text = error.to_string();
    let element = |name| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last().map(ToString::to_string);
    let message = match (element("Code"), element("Message"), cause) {
        (Some(code), Some(message), _) => format!("S3 replied {code}: {message}"),
        (.., Some(cause)) if !text.contains(&cause) => format!("{text}: {cause}; check the AWS_* variables"),
        _ => text.clone(),
    };
    let is_absent = matches!(error, object_store::Error::NotFound { .. }) && element("Code") != Some("NoSuchBucket");
    io::Error::new(if is_absent { io::ErrorKind::NotFound } else { io::ErrorKind::Other }, message)
}
