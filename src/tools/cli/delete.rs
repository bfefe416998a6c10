//! `kv-cli delete`: deletes one key, all keys with a prefix, or a list of keys.

use std::ffi::OsString;
use std::time::Instant;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use indicatif::ProgressBar;
use kv_admin::buckets::{next_keys, transactional};
use kv_admin::bulk_delete::{Keys, Request, Tally, listed};
use kv_cli_runtime::{CliError, Exit, Interrupt, Name, count, note, progress_style};
use kv_client::{AnyRead, Client, Context};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::options::{WriteOptions, keyed, name};
use crate::output::Output;
use crate::quorum::QuorumRequest;
use crate::write::holders;
use crate::{confirm, json, read_first};

const AFTER_HELP: &str = "\
Without --context, the key is read first with the bucket's R and only the values read are deleted; a concurrent write \
survives. Deleting a missing key writes nothing and is not an error.

--prefix counts the matching keys and asks for confirmation on standard input, unless --yes is given. The key - \
deletes the keys listed on standard input without asking, and needs --bucket because a list does not name its bucket. \
Neither is atomic, and both can be run again after an error or Ctrl-C.

Examples:
  kv-cli delete foo
  kv-cli delete foo 3                 wait until 3 replicas have persisted the delete
  kv-cli delete foo --context 0a01    delete only the values that a read returned
  kv-cli delete --bucket carts --prefix 2024-
  kv-cli keys --json --bucket carts | grep -v keep | kv-cli delete - --bucket carts";

const NOT_FOUND: &str = "not found, nothing was deleted";

/// Delete one or more keys
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Delete {
    /// Key, or - to read keys from standard input in the format of `kv-cli keys --json`
    #[arg(required_unless_present = "prefix", value_parser = OsStringValueParser::new().try_map(Target::parse))]
    key: Option<Target>,
    #[command(flatten)]
    pub options: WriteOptions,
    /// Causal context from `read --json`; deletes only the values of that read
    #[arg(long, value_name = "HEX", conflicts_with = "prefix")]
    context: Option<Context>,
    /// Delete all keys with this prefix
    #[arg(long, conflicts_with = "key", value_parser = name())]
    prefix: Option<Name>,
    /// Do not ask for confirmation
    #[arg(long, requires = "prefix")]
    yes: bool,
}

#[derive(Clone, Debug)]
enum Target {
    Key(Name),
    Listed,
}

impl Target {
    fn parse(argument: OsString) -> Result<Target, String> {
        if argument == "-" { Ok(Target::Listed) } else { Name::parse(argument).map(Target::Key) }
    }
}

impl Delete {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(self.options.servers.as_deref()).await?;
        let cluster = connection.as_arguments(self.options.servers.as_deref());
        let keys = match (&self.key, &self.prefix) {
            (Some(Target::Key(key)), _) => return self.one(&client, key, &cluster, output).await,
            (_, Some(prefix)) => match with_prefix(&client, prefix, &self, &cluster, output).await? {
                Some(keys) => keys,
                None => return Ok(Exit::Usage),
            },
            (_, None) if self.context.is_some() => {
                return Err(CliError::Usage(
                    "--context applies to one key and cannot be used with a list of keys".into(),
                ));
            }
            // The lines cannot name the bucket instead: a filter such as `grep user` would match that name too.
            (_, None) if self.options.keyed.bucket.is_none() => {
                return Err(CliError::Usage(
                    "nothing was deleted, because a list of keys does not say which bucket they are in. Add \
                     --bucket NAME, or --bucket default if they were listed without that option"
                        .into(),
                ));
            }
            (_, None) => listed()?,
        };
        delete_many(client, keys, self, output).await
    }

    async fn one(&self, client: &Client, key: &Name, cluster: &str, output: &mut Output) -> Result<Exit, CliError> {
        let start = Instant::now();
        let read = match &self.context {
            Some(_) => None,
            None => read_first::read_current(client, key, &self.options.keyed.bucket()).await?,
        };
        if let Some(read) = read.as_ref().filter(|read| read.values.is_empty()) {
            return Ok(report_not_found(read, start, output));
        }
        let context = self.context.as_ref().or(read.as_ref().and_then(|read| read.context.as_ref()));
        let request = QuorumRequest::of_write(key, &self.options);
        let written =
            self.request(client, key, context).await.map_err(|error| request.advise(error, &client.ring(), cluster))?;
        read_first::note_siblings(written.siblings, key, &self.options.keyed, cluster);
        if output.is_json() {
            output.json(&json!({
                // Without a read, it is unknown whether the key existed.
                "deleted": read.map(|_| true),
                "context": json::context(Some(&written.context)),
                "siblings": written.siblings,
                "replicas": written.replicas,
                "time_ms": json::time_ms(start),
            }));
            return Ok(Exit::Done);
        }
        let what = match (&self.context, read) {
            (Some(_), _) => "deleted the values in the context",
            (None, Some(_)) => "deleted",
            (None, None) => "deleted any existing value",
        };
        output.line(format_args!("{what}, held by node {}", holders(&written)));
        Ok(Exit::Done)
    }

    fn request<'a>(&self, client: &'a Client, key: &Name, context: Option<&Context>) -> kv_client::Delete<&'a Client> {
        let options = &self.options;
        // A transactional bucket would refuse the context of the read after a concurrent write.
        let context =
            context.filter(|_| self.context.is_some() || transactional(client, options.keyed.bucket()).is_none());
        keyed!(client.delete(key), options.keyed, n = options.n, w = options.w(), pw = options.pw).context(context)
    }
}

/// Reports a missing key. No tombstone is written, because it could only delete a concurrent write.
fn report_not_found(read: &AnyRead, start: Instant, output: &mut Output) -> Exit {
    if output.is_json() {
        output.json(&json!({
            "deleted": false,
            "context": json::context(read.context.as_ref()),
            "siblings": 0,
            "replicas": read.replicas,
            "time_ms": json::time_ms(start),
        }));
    } else {
        output.line(NOT_FOUND);
    }
    Exit::Done
}

/// Lists the keys with `prefix` after counting them and asking for confirmation. Returns `None` if the user declines.
async fn with_prefix(
    client: &Client,
    prefix: &Name,
    command: &Delete,
    cluster: &str,
    output: &mut Output,
) -> Result<Option<Keys>, CliError> {
    let bucket = &command.options.keyed.bucket();
    if prefix.as_ref().is_empty() {
        // An unset shell variable is more likely than an intent to delete the whole bucket.
        let at = format!(" --bucket {}{cluster}", bucket.argument());
        return Err(CliError::Usage(format!(
            "an empty prefix matches every key. To delete all keys in bucket {bucket}:\n  \
             kv-cli keys --json{at} | kv-cli delete -{at}"
        )));
    }
    let keys = client.keys(bucket).prefix(prefix);
    if !command.yes {
        let mut counting = keys.clone();
        let mut found = 0;
        while let Some(page) = next_keys(&mut counting).await? {
            found += page.len();
        }
        let question =
            format!("Delete {} with prefix {} from bucket {bucket}?", count(found, "key"), prefix.argument());
        if found > 0 && !confirm::confirmed(&question, false, output)? {
            note("nothing was deleted");
            return Ok(None);
        }
    }
    Ok(Some(Keys::Stored(keys)))
}

async fn delete_many(client: Client, keys: Keys, command: Delete, output: &mut Output) -> Result<Exit, CliError> {
    let style = progress_style("{spinner} {human_pos} keys deleted");
    let mut tally = Tally { deleted: 0, absent: 0, bar: ProgressBar::new_spinner().with_style(style) };
    let bucket = command.options.keyed.bucket();
    let request: Request = Box::new(move |client, key, context| command.request(client, key, context));
    let mut interrupt = Interrupt::listen()?;
    let ended = match interrupt.cancels(tally.delete(keys, client, bucket, request)).await {
        Err(CliError::Interrupted(exit)) => Ok(exit),
        ended => ended.map(|()| Exit::Done),
    };
    tally.bar.finish_and_clear();
    let Tally { deleted, absent, .. } = tally;
    let keys = count(deleted, "key");
    if !matches!(ended, Ok(Exit::Done)) {
        note(format_args!("note: stopped after deleting {keys}; run the same command to continue"));
        return ended;
    }
    match (deleted, absent) {
        _ if output.is_json() => output.json(&json!({ "deleted": deleted, "absent": absent })),
        (0, _) => output.line(NOT_FOUND),
        (_, 0) => output.line(format_args!("deleted {keys}")),
        _ => output.line(format_args!("deleted {keys}; {absent} not found")),
    }
    ended
}
