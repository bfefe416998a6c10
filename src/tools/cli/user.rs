//! `kv-cli user`: manages users, secrets and permissions.
//!
//! Secrets are generated or read locally; only their hashes are sent to the cluster.

use clap::{Args, Subcommand};
use kv_admin::Tree;
use kv_admin::acl::USERS;
use kv_cli_runtime::{CliError, Exit, Name, note};
use kv_client::ClientError;
use kv_core::access::acl::{AclUser, Parser, Passwords};
use kv_core::access::{Grant, Right, Scope, UserChange, Users};
use kv_wire::access::{Secret, UserReport, UsersReport};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::databases::note_if_mistaken;
use crate::options::name;
use crate::output::Output;
use crate::password;
use crate::table::Table;

pub const AFTER_HELP: &str = "\
Permissions (none implies another):
  read   get and list keys
  write  put and delete keys; INCR and conditional writes also need read
  watch  monitoring: status and metrics
  admin  ring, buckets, users, znodes, backup, repair; with --bucket, only that bucket's properties

Each change waits until every node enforces it, including on open connections. Nodes that do not confirm within \
--timeout are listed and the exit code is 7; they apply the change when they return.

Examples:
  kv-cli user add web > web.secret
  kv-cli user add default --password-stdin < redis.password
  kv-cli user grant web read,write --bucket carts --prefix user-
  kv-cli user rotate web      deploy the new secret to all clients, then:
  kv-cli user retire web
  kv-cli user remove web";

#[derive(Subcommand, Debug)]
pub enum User {
    /// List users and their permissions
    #[command(visible_alias = "ls")]
    List,
    /// Add a user without permissions and print its secret, which cannot be shown again
    Add {
        /// User name: letters, digits and . _ - @
        name: String,
        /// Do not generate a secret; the user authenticates with a certificate (kv-cli certs --client NAME)
        #[arg(long)]
        no_secret: bool,
        /// Read an existing password from standard input instead of generating a secret
        #[arg(long, conflicts_with = "no_secret")]
        password_stdin: bool,
    },
    /// Remove a user; its secrets and certificates stop working
    #[command(visible_aliases = ["rm", "del"])]
    Remove(UserName),
    /// Grant permissions to a user
    Grant(Rights),
    /// Revoke all grants of these permissions within the given bucket and prefix
    Revoke(Rights),
    /// Generate and print a second secret; both are valid until `retire`
    Rotate {
        /// User name
        name: String,
        /// Read an existing password from standard input instead of generating a secret
        #[arg(long)]
        password_stdin: bool,
    },
    /// Revoke the older of a user's two secrets
    Retire(UserName),
    /// Wait until every node has applied the latest user and permission changes
    Wait,
}

#[derive(Args, Debug)]
pub struct UserName {
    /// User name
    name: String,
}

#[derive(Args, Debug)]
pub struct Rights {
    /// User name
    name: String,
    /// Comma-separated list of read, write, watch and admin, or all
    #[arg(value_name = "PERMISSIONS", value_parser = rights, value_delimiter = ',', required = true)]
    rights: Vec<&'static [Right]>,
    /// Limit to this bucket; Redis databases are the buckets default, db1, db2 and so on
    #[arg(long, value_parser = name())]
    bucket: Option<Name>,
    /// Limit to keys with this literal prefix
    #[arg(long, value_parser = name())]
    prefix: Option<Name>,
}

fn rights(word: &str) -> Result<&'static [Right], &'static str> {
    let (word, all): (_, &[Right]) = (word.trim().to_lowercase(), &Right::ALL);
    let one = all.chunks(1).find(|right| right[0].to_string() == word);
    one.or((word == "all").then_some(all)).ok_or("expected read, write, watch, admin or all")
}

impl Rights {
    fn grants(&self) -> Vec<Grant> {
        if [&self.bucket, &self.prefix].into_iter().flatten().any(|name| name.as_ref().ends_with(b"*")) {
            note(
                "note: * is not a wildcard here; a prefix does not need one, and omitting --bucket selects all buckets",
            );
        }
        let scope = Scope { bucket: self.bucket.clone().map(Into::into), prefix: self.prefix.clone().map(Into::into) };
        self.rights.concat().into_iter().map(|right| Grant { scope: scope.clone(), right }).collect()
    }
}

impl User {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let password = match self {
            User::Add { password_stdin: true, .. } | User::Rotate { password_stdin: true, .. } => {
                Some(password::read()?.hash())
            }
            _ => None,
        };
        let client = connection.connect(None).await?;
        if let User::Grant(rights) = &self {
            note_if_mistaken(&client, rights.bucket.as_ref()).await;
        }
        let cli = format!("kv-cli{} user", connection.as_arguments(None));
        let mut secret = None;
        let new_hash = || password.unwrap_or_else(|| secret.insert(Secret::draw()).digest());
        let (name, change) = match &self {
            User::List | User::Wait => {
                let waits = matches!(self, User::Wait);
                let report = client.users(waits).await.map_err(|error| advised(error, &cli))?;
                let stored = if waits { None } else { Tree { client: &client, sync: true }.read(USERS).await? };
                let users = stored.unwrap_or_default().value;
                match (output.is_json(), waits) {
                    (true, _) => output.json(&as_json(&report, &users, None)),
                    (false, false) => output.table(&table(&report.users, &users)),
                    (false, true) => {}
                }
                let exit = report_unconfirmed(&report, &cli);
                return Ok(if waits { exit } else { Exit::Done });
            }
            User::Add { name, no_secret, .. } => (name, UserChange::Add((!no_secret).then(new_hash))),
            User::Remove(UserName { name }) => (name, UserChange::Remove),
            User::Grant(rights) => (&rights.name, UserChange::Grant(rights.grants())),
            User::Revoke(rights) => (&rights.name, UserChange::Revoke(rights.grants())),
            User::Rotate { name, .. } => (name, UserChange::Rotate(new_hash())),
            User::Retire(UserName { name }) => (name, UserChange::Retire),
        };
        let mut report = client.change_user(name, change).await.map_err(|error| advised(error, &cli))?;
        report.users.retain(|user| user.name == *name);
        match &secret {
            _ if output.is_json() => output.json(&as_json(&report, &Users::default(), secret.as_ref())),
            // Standard output has only the secret, so that it can be redirected.
            Some(secret) => {
                output.line(&secret.0);
                output.flush()?;
                note(format_args!("This is the secret for {name}. It cannot be shown again."));
            }
            None if report.users.is_empty() => output.line(format_args!("removed {name}")),
            None => output.table(&table(&report.users, &Users::default())),
        }
        output.flush()?;
        match self {
            User::Add { name, .. } => {
                note(format_args!("The user has no permissions yet: `{cli} grant {name} read,write --bucket BUCKET`"))
            }
            User::Rotate { name, .. } if report.users.iter().any(|user| user.secrets > 1) => {
                note(format_args!("Once all clients use the new secret: `{cli} retire {name}`"));
            }
            _ => {}
        }
        Ok(report_unconfirmed(&report, &cli))
    }
}

fn advised(error: ClientError, cli: &str) -> CliError {
    if !error.outcome_unknown() {
        return error.into();
    }
    let advice = format!(
        "Check the result with `{cli} list`, and wait for the nodes with `{cli} wait`. If a new secret was not \
         printed, generate another."
    );
    CliError::Advised { error, advice }
}

fn report_unconfirmed(report: &UsersReport, cli: &str) -> Exit {
    if !report.is_locked {
        note(
            "Authentication is not enforced: anonymous clients have full access until CONFIG SET requirepass or \
             resp.password sets a password, or the nodes set tls and remove insecure = true.",
        );
    }
    if report.missing.is_empty() {
        return Exit::Done;
    }
    report.missing.iter().for_each(|(node, why)| note(format_args!("Node {node} has not confirmed: {why}.")));
    note(format_args!(
        "The change is stored, but these nodes may still use the old users and permissions. Run `{cli} wait` to keep \
         waiting."
    ));
    Exit::Unconfirmed
}

/// `stored` has the ACL rules, which grants cannot express.
fn table(users: &[UserReport], stored: &Users) -> Table {
    let mut table = Table::new(["USER", "SECRETS", "PERMISSIONS", "BUCKET", "PREFIX"]);
    for UserReport { name, secrets, grants } in users {
        if let Some(user) = stored.acl_users().get(name) {
            table.row([name.clone(), secrets.to_string(), format!("ACL rules: {}", rules_of(user))]);
            continue;
        }
        if grants.0.is_empty() {
            table.row([name.clone(), secrets.to_string(), "none".into()]);
        }
        for alike in grants.0.chunk_by(|one, other| one.scope == other.scope) {
            let rights: Vec<_> = alike.iter().map(|grant| grant.right.to_string()).collect();
            let [bucket, prefix] =
                names(&alike[0].scope).map(|name| name.map_or("(all)".into(), |name| name.to_string()));
            table.row([name.clone(), secrets.to_string(), rights.join(","), bucket, prefix]);
        }
    }
    table
}

/// As in `ACL LIST`, but without the hashes of its passwords.
fn rules_of(user: &AclUser) -> String {
    let parser = Parser {
        hash: |password| Secret(password.into()).digest(),
        is_known: |_| true,
        starts_with_all_channels: false,
        configured: Passwords::default(),
    };
    let line = parser.line("-", user);
    let words = line.split(' ').skip(2).filter(|word| !word.starts_with('#') && !word.ends_with("sanitize-payload"));
    Vec::from_iter(words).join(" ")
}

fn names(scope: &Scope) -> [Option<Name>; 2] {
    [&scope.bucket, &scope.prefix].map(|name| name.as_deref().map(Name::new))
}

fn as_json(report: &UsersReport, stored: &Users, secret: Option<&Secret>) -> serde_json::Value {
    let grant = |grant: &Grant| {
        let [bucket, prefix] = names(&grant.scope).map(|name| name.as_ref().map(Name::as_json));
        json!({ "right": grant.right, "bucket": bucket, "prefix": prefix })
    };
    let users = report.users.iter().map(|UserReport { name, secrets, grants }| {
        let mut user =
            json!({ "name": name, "secrets": secrets, "grants": Vec::from_iter(grants.0.iter().map(grant)) });
        if let Some(with_rules) = stored.acl_users().get(name) {
            user["rules"] = rules_of(with_rules).into();
        }
        user
    });
    let missing = report.missing.iter().map(|(node, why)| json!({ "node": node, "why": why }));
    let users = Vec::from_iter(users);
    let missing = Vec::from_iter(missing);
    json!({ "version": report.version, "users": users, "missing": missing, "secret": secret })
}
