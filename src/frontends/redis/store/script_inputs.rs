//! What a script needs from its client's node: its source, the replies to commands about the server, and the
//! subscriptions from which it counts the receivers of its messages.
//!
//! `EVALSHA` and `FCALL` send a digest in place of the source. A script cannot wait for other nodes, as `PUBSUB NUMSUB`
//! does. In both cases the node that runs the script discards the attempt and reports what is [`Missing`], and the
//! client's node sends the request again with that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use bytes::Bytes;
use kv_core::access::acl::Permissions;
use kv_core::msgpack;
use kv_node::redis::script_cache::ScriptCache;
use kv_resp::Reply;
use kv_wire::peer::TopicKind;
use serde::{Deserialize, Serialize};

use super::acl::{DatabaseChoice, Denial, Renames};

/// The sources that have arrived with requests. Programs run without a handle to their node, and a digest means the
/// same on every node, so this belongs to the process. `SCRIPT EXISTS` and `SCRIPT FLUSH` do not concern it.
static RECEIVED: LazyLock<ScriptCache> = LazyLock::new(ScriptCache::default);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScriptInputs {
    /// In hexadecimal. `None` for `EVAL`, whose source is an argument.
    pub digest: Option<Bytes>,
    /// The first line of a function's script. The source is then the body of its library.
    pub shebang: Option<Bytes>,
    /// Only the client's node has this.
    #[serde(skip)]
    pub local_source: Option<Bytes>,
    pub sent_source: Option<Bytes>,
    /// By the words of the command.
    pub replies: BTreeMap<Vec<Bytes>, Reply>,
    /// Since release 0.1.7.
    #[serde(default)]
    pub restrictions: Option<Box<Restrictions>>,
    /// Those of a request's first script apply to all. `None` until every node runs release 0.1.8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscriptions: Option<Subscriptions>,
}

/// Numbers of subscribers in the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Subscriptions {
    pub channels: BTreeMap<(TopicKind, Bytes), u64>,
    /// Whether the other channels have none.
    pub is_complete: bool,
    /// All of them, once any channel is known.
    pub patterns: BTreeMap<Bytes, u64>,
}

/// What limits the commands of a script, as it does those of its client.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restrictions {
    pub renames: Renames,
    pub user: String,
    pub permissions: Option<Permissions>,
    /// The denials that the client's node has logged.
    pub recorded: BTreeSet<Denial>,
    /// Only if a rule limits the databases, which release 0.1.7 does not support.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub databases: Option<DatabaseChoice>,
}

pub struct Source<'a> {
    /// See [`ScriptInputs::shebang`].
    pub shebang: Option<&'a [u8]>,
    /// The interpreter may keep it, so it is never a slice of a request.
    pub text: Bytes,
}

impl<'a> Source<'a> {
    /// `argument` is the first one of the command.
    pub fn find(argument: &[u8], inputs: Option<&'a ScriptInputs>) -> Result<Source<'a>, Missing> {
        let Some(ScriptInputs { digest: Some(digest), shebang, local_source, sent_source, .. }) = inputs else {
            return Ok(Source { shebang: None, text: Bytes::copy_from_slice(argument) });
        };
        let known = local_source.clone().or_else(|| RECEIVED.get(digest));
        let text = known.or_else(|| RECEIVED.get(RECEIVED.insert(sent_source.as_ref()?).as_bytes()));
        Ok(Source { shebang: shebang.as_deref(), text: text.ok_or(Missing::Source)? })
    }

    /// The text that starts with the script's shebang, if it has one.
    pub fn head(&self) -> &[u8] {
        self.shebang.unwrap_or(&self.text)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Missing {
    Source,
    Replies(BTreeSet<Vec<Bytes>>),
    /// The client's node must log these first, because the script may catch the errors.
    Denials(BTreeSet<Denial>),
    /// The script uses the reply of a `PUBLISH` to each of these channels.
    Subscriptions(BTreeSet<(TopicKind, Bytes)>),
}

impl Missing {
    /// `position` counts the earlier scripts of the request.
    pub fn encode(&self, position: usize) -> Bytes {
        msgpack::encode(&(position, self)).into()
    }
}
