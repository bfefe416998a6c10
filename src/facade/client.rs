//! The asynchronous client library. See [`blocking`] for programs without a tokio runtime.
//!
//! A [`Client`] fetches the ring from any node and then sends each request directly to a primary replica of its key. It
//! keeps one connection per node. All clones share those connections, and concurrent requests are pipelined and
//! batched.
//!
//! ```
//! # #[cfg(feature = "server")]
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use kv::client::Client;
//!
//! let servers = ["localhost:8000", "localhost:8001", "localhost:8002"];
//! # let cluster = kv::testing::Cluster::start(3).await?;
//! # let servers = cluster.servers();
//! let client = Client::connect(servers).await?;
//! client.put("foo", "bar").w(3).await?;
//! let read = client.get("foo").r(2).await?;
//! assert_eq!(read.value().map(|v| &v[..]), Some(&b"bar"[..]));
//! # Ok(())
//! # }
//! # #[cfg(not(feature = "server"))]
//! # fn main() {}
//! ```
//!
//! # What to call
//!
//! | To | Call on [`Client`] | Result |
//! |---|---|---|
//! | read, write or delete a key | `get`, `put`, `delete` | [`Read`], [`Written`] |
//! | do that for many keys | `multi_get`, `multi_put`, `multi_delete` | one result for each |
//! | write under a condition | `update`, `put_if_absent`, `put_if_unchanged`, `delete_if_unchanged` | see each |
//! | change a counter, set or map | `counter`, `set`, `map` | [`Counter`], [`Set`], [`Map`] |
//! | list a bucket | `keys`, `entries` | [`Listing`] |
//! | set a bucket's properties | `set_bucket` | |
//!
//! The `Any…`, `Typed…`, `…Contents` and `Stream…` types are only for [whole collections](#collections). Applications
//! do not need the methods that serve `kv-cli`: `admin`, `backup`, `change`, `change_user`, `doors`, `inspect`,
//! `inspect_any`, `merge`, `ring`, `tree`, `tree_through` and `users`.
//!
//! # Routing
//!
//! Awaiting a [`Get`], [`Put`] or [`Delete`] sends it to the key's preferred primary. If that node is down or slow, the
//! client tries the other primaries and then any node. Each connection has a bounded queue, and a request waits for
//! room in it until its timeout.
//!
//! # Retries
//!
//! Reads are retried freely. A write is retried only if it certainly was not applied: it was never sent, or the node
//! said so. If the connection breaks after a write was sent, the result is [`ClientError::OutcomeUnknown`]. Read the
//! key before writing it again.
//!
//! An overloaded node returns a retry delay, which the client follows with exponential backoff. These retries and
//! hedged reads share a budget of one per ten requests, with a burst of 100, so that clients cannot amplify an
//! overload. When the budget is used up, the caller gets [`Failure::Overloaded`] immediately.
//!
//! # Failure detection
//!
//! A refused or broken connection moves requests to other nodes immediately. A connection with requests in flight is
//! pinged, and closed after one second of silence ([`Builder::dead_after`]). A read that has waited 200 ms is also sent
//! to a second node (a hedged read).
//!
//! # Listing
//!
//! [`Client::keys`] and [`Client::entries`] page through a bucket and return each live key once, even while nodes join
//! and leave. The only state between pages is a cursor in the client.
//!
//! # Collections
//!
//! Redis clients can store a hash, set, sorted set or list under a key. Operations on values fail on such a key with
//! [`ClientError::is_wrong_type`], while writes and deletes replace it. [`Get::any_type`], [`Client::any_entries`] and
//! [`Client::put_collection`] read and write whole collections. [`Client::counter`], [`Client::set`] and
//! [`Client::map`] change single elements.
//!
//! [`Get::typed`], [`Client::typed_entries`] and [`Client::put_typed`] also cover streams and the TTLs of hash fields.
//!
//! # Limits
//!
//! The client does not cache values, does not resolve siblings and does not order concurrent requests.

pub use kv_client::{
    Add, Answering, AnyContents, AnyEntry, AnyRead, AnyValue, Backup, BadContext, BlindWrite, Builder, Client,
    ClientError, Conditional, ConsumerContents, Contents, Context, Copied, Counter, Delete, Entry, Failure, Get,
    GroupContents, Items, Listing, Locality, Map, Page, Put, PutCollection, QuorumSize, Read, Set, StreamContents,
    StreamEntry, StreamHeader, StreamId, TypedEntry, TypedRead, TypedValue, Value, Written,
};

/// A blocking client for programs without an async runtime.
pub mod blocking {
    pub use kv_client::blocking::Client;
}

/// Parses server lists, as in `--servers` and `KV_SERVERS`.
pub mod servers {
    pub use kv_client::servers::{BadServers, Server, parse};
}
