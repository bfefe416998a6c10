//! The summary and warnings that `kv-server` prints for a valid configuration.

use kv_core::bucket::{BucketSettings, Conflict};
use kv_core::database::DatabaseZero;
use kv_core::id::NodeId;
use kv_core::key::DEFAULT_BUCKET;

use super::duration::show_ms;
use super::paths::exposed_key;
use super::{ClusterConfig, CoordinationKind, EngineKind, Settings, SyncPolicy};

impl Settings {
    /// One paragraph about this node and the cluster's default guarantees.
    pub fn summary(&self) -> String {
        let (cluster, node) = (&self.cluster, &self.node);
        let place = format!(
            "listens on {} and keeps its data in {} ({}, sync {}).",
            node.listen,
            node.data_dir.display(),
            node.storage.engine,
            node.storage.sync,
        );
        let place = match &node.resp.listen {
            Some(listen) => format!("{place} Redis clients are served on {listen}."),
            None => place,
        };
        if node.joins() {
            let who = match node.id {
                NodeId::NONE => "This node (id assigned by the cluster)".into(),
                id => format!("Node {id}"),
            };
            return format!(
                "{who} {place} It joins the cluster through {} as {} in zone '{}' with weight {}.",
                node.join.join(" or "),
                node.advertise,
                node.zone,
                node.weight
            );
        }
        let default = cluster.buckets.get(DEFAULT_BUCKET).cloned().unwrap_or_default();
        let named = cluster.buckets.keys().filter(|name| *name != DEFAULT_BUCKET).count();
        let others = match named {
            0 => String::new(),
            1 => " One other bucket has its own properties.".into(),
            many => format!(" {many} other buckets have their own properties."),
        };
        format!(
            "Node {} of cluster '{}' {place} The cluster has {}; each of its {} partitions is on {}. {} {}{others}",
            node.id,
            cluster.name,
            count(cluster.nodes.len(), "node"),
            cluster.partitions,
            count(cluster.replication.into(), "node"),
            coordination(cluster),
            guarantees(&default, cluster.replication, cluster.nodes.len()),
        )
    }

    /// Settings that risk data loss or unauthenticated access. Logged at every start.
    pub fn warnings(&self) -> Vec<String> {
        let node = &self.node;
        let mut warnings = Vec::new();
        let is_open = node.insecure && node.resp.password.is_none();
        if node.insecure && !is_open {
            let warning = "UNENCRYPTED: clients and nodes may send the password and data without TLS (insecure = true)";
            warnings.push(warning.into());
        }
        if is_open {
            let how = match node.tls {
                None => "connections are neither encrypted nor authenticated",
                Some(_) => "unencrypted and anonymous clients have full access",
            };
            warnings.push(format!("INSECURE: {} accepts any client; {how} (insecure = true)", node.listen));
        }
        if let Some(listen) = node.http.listen.as_ref().filter(|_| is_open) {
            warnings.push(format!("INSECURE: {listen} serves HTTP without authentication (http.listen)"));
        }
        if let Some(listen) = node.resp.listen.as_ref().filter(|_| is_open && node.resp.is_exposed()) {
            warnings.push(format!("INSECURE: {listen} serves Redis clients without a password (resp.password)"));
        }
        if node.resp.plaintext && node.resp.is_exposed() && !node.insecure {
            warnings.push("UNENCRYPTED: Redis clients may send passwords and data without TLS (resp.plaintext)".into());
        }
        if node.is_locked() && node.resp.password.is_some() && !node.resp.plaintext {
            warnings.push("UNUSED: resp.password is ignored with tls; create users with kv-cli user add".into());
        }
        let certificates = node.tls.iter().flat_map(|tls| [Some(tls.path()), tls.public().map(|public| public.path())]);
        for file in certificates.flatten().filter_map(exposed_key) {
            warnings.push(format!("EXPOSED: every user may read the private key in {}; run chmod o-r", file.display()));
        }
        if node.storage.engine == EngineKind::Memory {
            warnings.push("VOLATILE: all data is lost when this node stops (storage.engine = \"memory\")".into());
        }
        let (voters, nodes) = (self.cluster.voters(), self.cluster.nodes.len());
        if let ([voter], true, CoordinationKind::Embedded) = (&voters[..], nodes > 1, self.cluster.coordination.kind) {
            warnings.push(format!(
                "SINGLE VOTER: while node {voter} is down, strict requests and membership changes fail; losing its \
                 disk requires a forced recovery (coordination.voters)"
            ));
        }
        match node.storage.sync {
            SyncPolicy::Always => {}
            SyncPolicy::Interval => warnings.push(format!(
                "UNSYNCED: a power loss can lose acknowledged writes of the last {} ms (storage.sync = \"interval\")",
                node.storage.sync_interval_ms
            )),
            SyncPolicy::Never => {
                warnings
                    .push("UNSYNCED: a power loss can lose any acknowledged write (storage.sync = \"never\")".into());
            }
        }
        let zero = self.cluster.buckets.get(DEFAULT_BUCKET).map(|default| default.database_zero);
        if zero == Some(DatabaseZero::Default) && self.cluster.buckets.contains_key(DatabaseZero::Db0.bucket()) {
            let reason = "this file gives the bucket default a kind, which makes it database 0";
            warnings.push(format!("NO DATABASE: Redis clients cannot select the bucket db0: {reason} (buckets.db0)"));
        }
        warnings
    }
}

fn coordination(cluster: &ClusterConfig) -> String {
    let who = match cluster.coordination.kind {
        CoordinationKind::ZooKeeper => format!(
            "It is coordinated by ZooKeeper at {} under {}",
            cluster.coordination.servers.join(", "),
            cluster.coordination_root()
        ),
        CoordinationKind::Embedded => match &cluster.voters()[..] {
            [voter] => format!("It is coordinated by node {voter} alone"),
            voters => {
                let (names, lost) = (voters.iter().map(NodeId::to_string).collect::<Vec<_>>(), (voters.len() - 1) / 2);
                format!("It is coordinated by nodes {}, any {lost} of which may be lost", names.join(", "))
            }
        },
    };
    let bootstrap = match cluster.coordination.bootstrap {
        true => "this node helps to create the cluster if none exists",
        false => "this node waits for an existing cluster (bootstrap = false)",
    };
    let removal = match cluster.coordination.auto_remove_after_ms {
        Some(after_ms) => format!("A node that is down for {} is removed automatically", show_ms(after_ms)),
        None => "A node that is down is removed only by an operator".into(),
    };
    format!("{who}; {bootstrap}. {removal}.")
}

fn guarantees(bucket: &BucketSettings, replication: u8, nodes: usize) -> String {
    let n = bucket.n.unwrap_or(replication);
    if bucket.transactions {
        return format!(
            "The default bucket is transactional: one Raft log orders its writes, which need {} of {n} replicas.",
            bucket.w.of(n).max(n / 2 + 1)
        );
    }
    let (r, w, pr, pw) = (bucket.r.of(n), bucket.w.of(n), bucket.pr.of(n), bucket.pw.of(n));
    let fallbacks = bucket.sloppy && nodes > usize::from(n);
    let recency = if pr + pw > n {
        "a read sees every write acknowledged before it (pr + pw > n)"
    } else if r + w > n && !fallbacks {
        "a read sees every write acknowledged before it (r + w > n)"
    } else if r + w > n {
        "a read sees every write acknowledged before it (r + w > n), unless fallbacks were used"
    } else {
        "a read may miss a recent write (r + w <= n)"
    };
    let failover = match (fallbacks, bucket.sloppy) {
        (true, _) => "fallbacks replace primaries that are down",
        (_, true) => "there are no spare nodes to act as fallbacks",
        (_, false) => "fallbacks are disabled",
    };
    let conflicts = match bucket.conflict {
        Conflict::Siblings => "concurrent writes with a causal context are kept as siblings",
        Conflict::Lww => "the last write wins among concurrent writes",
    };
    format!(
        "By default n={n} r={r} w={w} pr={pr} pw={pw}: a write is acknowledged when {w} of {n} replicas have stored \
         it, and a read when {r} have answered; {failover}; {recency}; {conflicts}."
    )
}

fn count(number: usize, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}
