//! `kv-cli user`.
//!
//! Secrets are drawn here, and only their digests are sent.

use clap::{Args, Subcommand};
use kv::client::ClientError;
use kv::core::access::{Grant, Right, Scope, UserChange};
use kv::wire::access::{Secret, UserReport, UsersReport};
use serde_json::json;

use crate::cluster::Where;
use crate::exit::{CliError, Exit};
use crate::name::Name;
use crate::output::{Output, note};
use crate::table::Table;

pub const AFTER_HELP: &str = "\
Rights, none of which contains another:
  read   get and list keys
  write  put and delete them; what depends on a value (INCR, conditions) needs read as well
  watch  status and metrics
  admin  ring, buckets, users, coordination tree, backup, repair; with --bucket only its properties

A change waits until all nodes go by it, also on open connections. Nodes that do not within --timeout \
are named, and the exit code is 7: they follow when they are back.

Examples:
  kv-cli user add web > web.secret
  kv-cli user grant web read,write --bucket carts --prefix user-
  kv-cli user rotate web      then give programs the new secret, then
  kv-cli user retire web
  kv-cli user remove web";

/// What to do.
#[derive(Subcommand, Debug)]
pub enum User {
    /// Show all users and their grants
    #[command(visible_alias = "ls")]
    List,
    /// Add a user, who may do nothing yet; prints its secret, once
    Add {
        /// Letters, digits and . _ - @
        name: String,
        /// Draw none: it comes by a certificate (kv-cli certs --client NAME)
        #[arg(long)]
        no_secret: bool,
    },
    /// Remove a user: neither its secrets nor its certificates count any more
    #[command(visible_aliases = ["rm", "del"])]
    Remove(Named),
    /// Let a user do more
    Grant(Rights),
    /// Take back all grants of these rights within that bucket and prefix
    Revoke(Rights),
    /// Draw a second secret and print it; both count until `retire`
    Rotate(Named),
    /// End the older of two secrets
    Retire(Named),
    /// Wait until all nodes go by the users as they are
    Wait,
}

#[derive(Args, Debug)]
pub struct Named {
    /// The user
    name: String,
}

#[derive(Args, Debug)]
pub struct Rights {
    /// The user
    name: String,
    /// Some of read,write,watch,admin, or all
    #[arg(value_parser = rights, value_delimiter = ',', required = true)]
    rights: Vec<&'static [Right]>,
    /// Only in this bucket; Redis's databases are default, db1, db2 and so on
    #[arg(long)]
    bucket: Option<Name>,
    /// Only keys that begin so; no pattern
    #[arg(long)]
    prefix: Option<Name>,
}

fn rights(word: &str) -> Result<&'static [Right], &'static str> {
    let (word, all): (_, &[Right]) = (word.trim().to_lowercase(), &Right::ALL);
    let one = all.chunks(1).find(|right| right[0].to_string() == word);
    one.or((word == "all").then_some(all)).ok_or("the rights are read, write, watch and admin")
}

impl Rights {
    fn grants(&self) -> Vec<Grant> {
        if [&self.bucket, &self.prefix].into_iter().flatten().any(|name| name.as_ref().ends_with(b"*")) {
            note(format_args!(
                "note: * stands for itself here; a prefix needs none, and without --bucket all buckets are meant"
            ));
        }
        let scope = Scope { bucket: self.bucket.clone().map(Into::into), prefix: self.prefix.clone().map(Into::into) };
        self.rights.concat().into_iter().map(|right| Grant { scope: scope.clone(), right }).collect()
    }
}

impl User {
    /// Does it.
    pub async fn run(self, at: Where, output: &mut Output) -> Result<Exit, CliError> {
        let client = at.connect(None).await?;
        let (cli, mut secret) = (format!("kv-cli{} user", at.as_arguments(None)), None);
        let mut draw = || secret.insert(Secret::draw()).digest();
        let (name, change) = match &self {
            User::List | User::Wait => {
                let waits = matches!(self, User::Wait);
                let report = client.users(waits).await.map_err(|error| advised(error, &cli))?;
                match (output.is_json(), waits) {
                    (true, _) => output.json(&as_json(&report, None)),
                    (false, false) => output.table(&table(&report.users)),
                    (false, true) => {}
                }
                let exit = tell_who_follows(&report, &cli);
                return Ok(if waits { exit } else { Exit::Done });
            }
            User::Add { name, no_secret } => (name, UserChange::Add((!no_secret).then(draw))),
            User::Remove(Named { name }) => (name, UserChange::Remove),
            User::Grant(rights) => (&rights.name, UserChange::Grant(rights.grants())),
            User::Revoke(rights) => (&rights.name, UserChange::Revoke(rights.grants())),
            User::Rotate(Named { name }) => (name, UserChange::Rotate(draw())),
            User::Retire(Named { name }) => (name, UserChange::Retire),
        };
        let mut report = client.change_user(name, change).await.map_err(|error| advised(error, &cli))?;
        report.users.retain(|user| user.name == *name);
        match &secret {
            _ if output.is_json() => output.json(&as_json(&report, secret.as_ref())),
            // Alone, for a file or a variable.
            Some(secret) => {
                output.line(&secret.0);
                output.flush()?;
                note(format_args!("That is the secret of {name}. Nobody can show it again."));
            }
            None if report.users.is_empty() => output.line(format_args!("removed {name}")),
            None => output.table(&table(&report.users)),
        }
        output.flush()?;
        match self {
            User::Add { name, .. } => {
                note(format_args!("It may do nothing yet: `{cli} grant {name} read,write --bucket BUCKET`"))
            }
            User::Rotate(Named { name }) if report.users.iter().any(|user| user.secrets > 1) => {
                note(format_args!("When all programs have it: `{cli} retire {name}`"));
            }
            _ => {}
        }
        Ok(tell_who_follows(&report, &cli))
    }
}

fn advised(error: ClientError, cli: &str) -> CliError {
    if !error.outcome_unknown() {
        return error.into();
    }
    let advice = format!(
        "`{cli} list` shows how it is, and `{cli} wait` waits for the nodes. For a secret that you have not seen, draw another."
    );
    CliError::Advised { error, advice }
}

fn tell_who_follows(report: &UsersReport, cli: &str) -> Exit {
    if !report.is_locked {
        note(format_args!(
            "The cluster is not locked: who names no user may do everything, until nodes have tls without insecure = true."
        ));
    }
    if report.missing.is_empty() {
        return Exit::Done;
    }
    report.missing.iter().for_each(|(node, why)| note(format_args!("Node {node} is missing: {why}.")));
    note(format_args!("The users are stored; who is missing may still go by earlier ones. `{cli} wait` waits again."));
    Exit::Unconfirmed
}

fn table(users: &[UserReport]) -> Table {
    let mut table = Table::new(["USER", "SECRETS", "MAY", "BUCKET", "PREFIX"]);
    for UserReport { name, secrets, grants } in users {
        if grants.0.is_empty() {
            table.row([name.clone(), secrets.to_string(), "nothing".into()]);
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

fn names(scope: &Scope) -> [Option<Name>; 2] {
    [&scope.bucket, &scope.prefix].map(|name| name.as_deref().map(Name::from))
}

fn as_json(report: &UsersReport, secret: Option<&Secret>) -> serde_json::Value {
    let grant = |grant: &Grant| {
        let [bucket, prefix] = names(&grant.scope).map(|name| name.as_ref().map(Name::as_json));
        json!({ "right": grant.right, "bucket": bucket, "prefix": prefix })
    };
    let users = report.users.iter().map(|UserReport { name, secrets, grants }| {
        json!({ "name": name, "secrets": secrets, "grants": Vec::from_iter(grants.0.iter().map(grant)) })
    });
    let missing = report.missing.iter().map(|(node, why)| json!({ "node": node, "why": why }));
    json!({ "version": report.version, "users": Vec::from_iter(users), "missing": Vec::from_iter(missing), "secret": secret })
}
