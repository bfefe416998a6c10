//! Typed handles for counters, sets and maps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kv_core::request::{Edited, Operation, Request};
use kv_wire::collection::{self as wire, ReadMode};

use super::answer::FromAnswer;
use super::operation::{Add, Common, key_options};
use super::{AnyValue, Client, ClientError, Contents, Failure, QuorumSize, dispatch};

/// Defines a handle with the options of its requests.
macro_rules! handle {
    ($(#[$documentation:meta])* $name:ident) => {
        $(#[$documentation])*
        #[derive(Clone)]
        #[must_use = "a handle does nothing by itself"]
        pub struct $name<'c> {
            client: &'c Client,
            common: Common,
        }

        impl $name<'_> {
            key_options!();

            /// Sets how many replicas must answer a read (R). An update without a majority reads that many first.
            pub fn r(mut self, r: impl Into<QuorumSize>) -> Self {
                self.common.options.r = Some(r.into());
                self
            }

            /// Sets how many replicas must persist an update (W). An atomic key needs a majority in any case.
            pub fn w(mut self, w: impl Into<QuorumSize>) -> Self {
                self.common.options.w = Some(w.into());
                self
            }

            /// Sets how many of the R replicas must be primaries (PR).
            pub fn pr(mut self, pr: impl Into<QuorumSize>) -> Self {
                self.common.options.pr = Some(pr.into());
                self
            }

            /// Sets how many of the W replicas must be primaries (PW).
            pub fn pw(mut self, pw: impl Into<QuorumSize>) -> Self {
                self.common.options.pw = Some(pw.into());
                self
            }

            /// Sets whether fallback nodes may replace primaries that are down. Default: the bucket's setting.
            pub fn sloppy(mut self, sloppy: bool) -> Self {
                self.common.options.sloppy = Some(sloppy);
                self
            }

            /// Counts only primaries towards the quorums.
            pub fn strict(mut self) -> Self {
                self.common.options.strict = true;
                self
            }
        }
    };
}

handle! {
    /// A counter, from [`Client::counter`]. Other operations see it as a decimal string.
    Counter
}

handle! {
    /// A set of byte strings, from [`Client::set`]. Redis clients see a set.
    Set
}

handle! {
    /// A map from byte strings to byte strings, from [`Client::map`]. Redis clients see a hash.
    Map
}

impl Client {
    /// A handle to the counter under `key`.
    ///
    /// In a bucket with `collections = merge`, counters, sets and maps are CRDTs: updates succeed on a sloppy quorum,
    /// and concurrent ones are merged. In other buckets, updates need a majority of the key's primaries. An update
    /// needs the permissions to read and to write the key. A missing key counts as 0 or as empty.
    ///
    /// ```no_run
    /// # async fn example(client: kv::client::Client) -> Result<(), kv::client::ClientError> {
    /// let visits = client.counter("visits").bucket("shop").r(1).w(1);
    /// visits.increment(1).await?;
    /// println!("{} visits", visits.value().await?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn counter(&self, key: impl AsRef<[u8]>) -> Counter<'_> {
        Counter { client: self, common: Common::new(key) }
    }

    /// A handle to the set under `key`. See [`Client::counter`].
    pub fn set(&self, key: impl AsRef<[u8]>) -> Set<'_> {
        Set { client: self, common: Common::new(key) }
    }

    /// A handle to the map under `key`. See [`Client::counter`].
    pub fn map(&self, key: impl AsRef<[u8]>) -> Map<'_> {
        Map { client: self, common: Common::new(key) }
    }

    /// Runs a command that replies a number. Without arguments there is nothing to change.
    async fn run_command(
        &self,
        common: &Common,
        name: &'static str,
        mut words: Vec<Bytes>,
    ) -> Result<i64, ClientError> {
        if words.is_empty() {
            return Ok(0);
        }
        words.insert(0, name.into());
        let request = common.request(wire::update(common.key(), vec![words]));
        let (answer, address) = dispatch::perform(&self.topology, request, common.timeout).await?;
        match wire::last_number(&Edited::from_answer(answer, &address)?.before.unwrap_or_default()) {
            Some(number) => Ok(number?),
            None => Err(ClientError::OutcomeUnknown { address, reason: "the response was malformed".into() }),
        }
    }

    async fn read_typed(&self, common: &Common) -> Result<Option<AnyValue>, ClientError> {
        let request = common.request(Operation::Get { key: common.key() });
        let mut values = self.get_any(request, common.timeout, ReadMode::WithElements).await?.values;
        match values.len() {
            count @ 2.. => Err(Failure::Siblings { count: count as u32 }.into()),
            _ => Ok(values.pop()),
        }
    }
}

impl Common {
    fn request(&self, operation: Operation) -> Request {
        Request { operation, options: self.options.clone() }
    }
}

impl Counter<'_> {
    /// Adds `amount`, which may be negative, and returns the new value.
    ///
    /// # Errors
    /// Those of a write. If the outcome is unknown, repeating the call may count `amount` twice.
    pub async fn increment(&self, amount: i64) -> Result<i64, ClientError> {
        Add { client: self.client, common: self.common.clone(), number: amount }.await
    }

    /// # Errors
    /// Those of a read. [`ClientError::is_wrong_type`] if the key holds anything but a 64-bit integer.
    pub async fn value(&self) -> Result<i64, ClientError> {
        let number = match self.client.read_typed(&self.common).await? {
            None => Some(0),
            Some(AnyValue::String(value)) => str::from_utf8(&value.bytes).ok().and_then(|text| text.parse().ok()),
            Some(AnyValue::Collection { .. }) => None,
        };
        number.ok_or_else(|| wrong_type("counter"))
    }
}

impl Set<'_> {
    /// Returns how many of the members are new.
    pub async fn add<M: AsRef<[u8]>>(&self, members: impl IntoIterator<Item = M>) -> Result<u64, ClientError> {
        self.client.run_command(&self.common, "sadd", words(members)).await.map(i64::unsigned_abs)
    }

    /// Returns how many of the members were present. A concurrent add wins.
    pub async fn remove<M: AsRef<[u8]>>(&self, members: impl IntoIterator<Item = M>) -> Result<u64, ClientError> {
        self.client.run_command(&self.common, "srem", words(members)).await.map(i64::unsigned_abs)
    }

    /// # Errors
    /// Those of a read. [`ClientError::is_wrong_type`] if the key holds anything but a set.
    pub async fn members(&self) -> Result<BTreeSet<Bytes>, ClientError> {
        match self.client.read_typed(&self.common).await? {
            None => Ok(BTreeSet::new()),
            Some(AnyValue::Collection { contents: Some(Contents::Set(members)), .. }) => {
                Ok(BTreeSet::from_iter(members))
            }
            Some(_) => Err(wrong_type("set")),
        }
    }
}

impl Map<'_> {
    /// Assigns fields, and returns how many of them are new. Of concurrent assignments, the newest wins.
    pub async fn insert<F: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Result<u64, ClientError> {
        let pair = |(field, value): (F, V)| [field.as_ref(), value.as_ref()].map(Bytes::copy_from_slice);
        let words = fields.into_iter().flat_map(pair).collect();
        self.client.run_command(&self.common, "hset", words).await.map(i64::unsigned_abs)
    }

    /// Adds `amount` to a field that holds a decimal integer, and returns its new value.
    pub async fn increment(&self, field: impl AsRef<[u8]>, amount: i64) -> Result<i64, ClientError> {
        self.client.run_command(&self.common, "hincrby", words([field.as_ref(), amount.to_string().as_bytes()])).await
    }

    /// Returns how many of the fields were present. A concurrent assignment or increment wins.
    pub async fn remove<F: AsRef<[u8]>>(&self, fields: impl IntoIterator<Item = F>) -> Result<u64, ClientError> {
        self.client.run_command(&self.common, "hdel", words(fields)).await.map(i64::unsigned_abs)
    }

    /// # Errors
    /// Those of a read. [`ClientError::is_wrong_type`] if the key holds anything but a hash.
    pub async fn entries(&self) -> Result<BTreeMap<Bytes, Bytes>, ClientError> {
        match self.client.read_typed(&self.common).await? {
            None => Ok(BTreeMap::new()),
            Some(AnyValue::Collection { contents: Some(Contents::Hash(fields)), .. }) => {
                Ok(BTreeMap::from_iter(fields))
            }
            Some(_) => Err(wrong_type("map")),
        }
    }
}

fn words<W: AsRef<[u8]>>(words: impl IntoIterator<Item = W>) -> Vec<Bytes> {
    words.into_iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect()
}

fn wrong_type(expected: &str) -> ClientError {
    Failure::WrongType(format!("it is not a {expected}")).into()
}
