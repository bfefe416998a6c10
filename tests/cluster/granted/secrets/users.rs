//! The users that must not learn the secrets. Those that can log in may read and write the keys `own:*`.

use kv_core::access::{Right, UserChange};
use kv_test_support::nodes::Nodes;

use super::super::{grants, login};
use super::Vault;

pub struct User {
    pub name: &'static str,
    pub kind: Kind,
    /// `ALL` stands for every channel, and every command except those with which a user could lift its restrictions.
    rules: &'static str,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    /// Has the grants of `kv-cli user`.
    Grants,
    /// Has ACL rules on keys. As in Redis, they do not limit the commands that list keys.
    Keys,
    /// Like `Keys`, and may change the secrets.
    WriteOnly,
    /// May use only the [`PUBLIC_DATABASE`](super::PUBLIC_DATABASE).
    Database,
    /// Does not log in, and has the rules of `default`.
    Anonymous,
    /// Does not log in, although `default` has a password.
    LockedOut,
}

const ALL: &str = "&* +@all -acl|setuser -acl|load -config|set";

pub const ROOT: User = User { name: "root", kind: Kind::Grants, rules: "" };
pub const RESTRICTED: [User; 8] = [
    User { name: "prefix", kind: Kind::Keys, rules: "~own:* ALL" },
    User { name: "glob", kind: Kind::Keys, rules: r"~[^v]*:* ~vault ~vault:\* ~vault:? ALL" },
    // The keys of one selector must not combine with the commands or the databases of another.
    // A pattern does show the names that it matches, so the first one leaves out `vault:covert:*`.
    User { name: "selectors", kind: Kind::Keys, rules: "~vault:[^c]* +ping (~own:* ALL) (~* db=2 +@read +@write)" },
    User { name: "write-only", kind: Kind::WriteOnly, rules: "%W~* ~own:* ALL" },
    User { name: "database", kind: Kind::Database, rules: "~* db=2 ALL" },
    User { name: "watcher", kind: Kind::Grants, rules: "" },
    User { name: "anonymous", kind: Kind::Anonymous, rules: "nopass ~own:* ALL" },
    User { name: "locked-out", kind: Kind::LockedOut, rules: ">unknown ~* &* +@all" },
];

impl User {
    pub fn is_anonymous(&self) -> bool {
        matches!(self.kind, Kind::Anonymous | Kind::LockedOut)
    }

    pub fn may_list_keys(&self) -> bool {
        matches!(self.kind, Kind::Keys | Kind::WriteOnly | Kind::Anonymous)
    }

    /// The Redis commands that log in.
    pub fn login(&self) -> Vec<String> {
        if self.is_anonymous() { vec![] } else { vec![format!("AUTH {} {}", self.name, login(self.name).secret.0)] }
    }
}

impl Vault {
    /// Stores the user's rules. The anonymous users share `default`, so only one of them exists at a time.
    pub async fn admit(&mut self, user: &User) {
        let rules = user.rules.replace("ALL", ALL);
        let command = match user.kind {
            Kind::Grants => return,
            _ if user.is_anonymous() => format!("ACL SETUSER default reset on {rules}"),
            _ => format!("ACL SETUSER {} reset on >{} {rules}", user.name, login(user.name).secret.0),
        };
        self.run(&[command]).await;
    }
}

pub async fn add_users_with_grants(nodes: &Nodes) {
    let of_watcher = [
        grants(&[Right::Watch], None, None),
        grants(&[Right::Read, Right::Write], None, Some("own:")),
        grants(&[Right::Read], Some("redis-channels"), None),
    ];
    let client = nodes.cluster.patient_client().await;
    for (name, grants) in [(ROOT.name, grants(&Right::ALL, None, None)), ("watcher", of_watcher.concat())] {
        for change in [UserChange::Add(Some(login(name).secret.digest())), UserChange::Grant(grants)] {
            assert_eq!(client.change_user(name, change).await.unwrap().missing, []);
        }
    }
}
