//! `kv-cli bucket drop`: removes a bucket with its keys and properties.

use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use kv_admin::buckets::{await_applied, is_empty, next_keys, read};
use kv_admin::bulk_delete::{Keys, Request, Tally};
use kv_archive::time::format_ms;
use kv_backup::place::without_endpoint;
use kv_cli_runtime::{CliError, Exit, Interrupt, Name, count, note};
use kv_client::{Client, ClientError, Failure, QuorumSize};
use kv_diagnostics::archives::has_stopped;
use kv_wire::client::ClientRequest;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::confirm::confirmed;
use crate::connection::ConnectOptions;
use crate::databases::note_if_mistaken;
use crate::options::name;
use crate::output::Output;
use crate::status::{archives, cluster_now_ms};

/// The question does not wait for a longer listing.
const COUNTED_KEYS_MAX: usize = 100_000;
/// A running archiver extends its window several times within this.
const ARCHIVE_WAIT: Duration = Duration::from_secs(10);
/// The nodes read all tombstones of an ordinary bucket to check that it is empty, which they limit to a minute.
const DROP_TIMEOUT: Duration = Duration::from_secs(75);
const POLL: Duration = Duration::from_millis(200);

const AFTER_HELP: &str = "\
A transactional bucket goes at once, with its indexes and Raft groups. The keys of another bucket are deleted one by \
one, which needs all nodes. After an error or Ctrl-C, run the command again.

Stop the bucket's clients first: a later write creates it again, with the default properties. `kv-cli restore PLACE \
--bucket NAME` brings it back from a backup, or with --at from an archive.

Examples:
  kv-cli bucket drop carts
  kv-cli bucket drop db2 --yes";

/// Delete a bucket with its keys and properties
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct DropBucket {
    /// Bucket name
    #[arg(value_parser = name())]
    name: Name,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl DropBucket {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let Some(name) = self.name.as_text() else {
            let reason = "only a bucket with a UTF-8 name can be dropped; `kv-cli delete` deletes the keys of others";
            return Err(CliError::Usage(reason.into()));
        };
        let client = connection.connect(None).await?;
        note_if_mistaken(&client, Some(&self.name)).await;
        request(&client, name, true).await?;
        let (_, buckets) = read(&client).await?;
        let exists = buckets.configured().contains_key(name) || !is_empty(&client, name.as_bytes()).await?;
        if exists {
            if !self.yes && !confirmed(&self.question(&client).await?, false, output)? {
                note("nothing was dropped");
                return Ok(Exit::Usage);
            }
            let patient = connection.connect_with(connection.builder(None)?.timeout(DROP_TIMEOUT)).await?;
            let remove = async {
                if buckets.is_transactional(name.as_bytes()) {
                    self.await_archives(&client).await?;
                } else {
                    self.delete_keys(&client).await?;
                    // Without properties this database is transactional, so it needs the checks of that change.
                    if buckets.databases().creates_on_demand(name.as_bytes()) {
                        let kind = [("transactions", "true"), ("collections", "atomic"), ("locality", "cluster")];
                        patient.set_bucket(name, kind).await?;
                    }
                }
                request(&patient, name, false).await
            };
            Interrupt::listen()?.cancels(remove).await.map_err(advised)?;
            if let Ok((report, _)) = read(&client).await {
                await_applied(&client, report.epoch).await;
            }
        }
        match exists {
            _ if output.is_json() => output.json(&json!({ "bucket": self.name.as_json(), "dropped": exists })),
            true => output.line(format_args!("dropped bucket {}", self.name)),
            false => output.line(format_args!("bucket {} has no keys or properties; nothing to drop", self.name)),
        }
        Ok(Exit::Done)
    }

    async fn question(&self, client: &Client) -> Result<String, CliError> {
        let mut listing = client.keys(&self.name);
        let mut keys = 0;
        while keys <= COUNTED_KEYS_MAX
            && let Some(page) = next_keys(&mut listing).await?
        {
            keys += page.len();
        }
        for archive in archives(client).await?.iter().filter(|archive| has_stopped(archive)) {
            let place = without_endpoint(&archive.place);
            note(format_args!("warning: the archive {place} has stopped, so it cannot bring back the latest writes"));
        }
        let more = if keys > COUNTED_KEYS_MAX { "more than " } else { "" };
        Ok(format!(
            "Drop bucket {} with {more}{} and its properties?",
            self.name,
            count(keys.min(COUNTED_KEYS_MAX), "key")
        ))
    }

    /// An archiver reads the bucket's log, which the drop deletes, so it must get the last writes first.
    async fn await_archives(&self, client: &Client) -> Result<(), CliError> {
        let began_ms = cluster_now_ms(client).await;
        let deadline = Instant::now() + ARCHIVE_WAIT;
        let archives = loop {
            let archives = archives(client).await?;
            let mut running = archives.iter().filter(|archive| !has_stopped(archive));
            if running.all(|archive| archive.window.until_ms >= began_ms) || Instant::now() >= deadline {
                break archives;
            }
            sleep(POLL).await;
        };
        for archive in archives.iter().filter(|archive| archive.window.from_ms.is_some()) {
            let place = without_endpoint(&archive.place);
            let end = format_ms(archive.window.until_ms);
            let name = self.name.argument();
            if archive.window.until_ms >= began_ms {
                let options = format!("--at {end} --bucket {name}");
                note(format_args!("note: to bring it back from the archive {place}, restore with {options}"));
            } else {
                note(format_args!("warning: the archive {place} is behind, and may lack the writes after {end}"));
            }
        }
        Ok(())
    }

    async fn delete_keys(&self, client: &Client) -> Result<(), CliError> {
        let style = ProgressStyle::with_template("{spinner} {human_pos} keys deleted").expect("the template is valid");
        let mut tally = Tally { deleted: 0, absent: 0, bar: ProgressBar::new_spinner().with_style(style) };
        let bucket = self.name.clone();
        // The drop then checks that no replica has a key.
        let request: Request = Box::new(move |client, key, context| {
            client.delete(key).bucket(&bucket).context(context).w(QuorumSize::All)
        });
        let result =
            tally.delete(Keys::Stored(client.keys(&self.name)), client.clone(), self.name.clone(), request).await;
        tally.bar.finish_and_clear();
        result
    }
}

async fn request(client: &Client, bucket: &str, only_checks: bool) -> Result<(), CliError> {
    match client.admin().request(None, ClientRequest::DropBucket { bucket: bucket.into(), only_checks }).await {
        Ok(_) => Ok(()),
        // The reason says what to do, and the general advice on an invalid request would mislead.
        Err(ClientError::Failure(failure @ Failure::Invalid(_))) => Err(CliError::Usage(failure.to_string())),
        Err(error) => Err(error.into()),
    }
}

fn advised(error: CliError) -> CliError {
    let error = match error {
        // The node may go on with a request that it has not answered in time.
        CliError::Client(error @ ClientError::Timeout { .. }) => Failure::OutcomeUnknown(error.to_string()).into(),
        CliError::Client(error) if !error.is_denied() => error,
        other => return other,
    };
    CliError::Advised {
        error,
        advice: "The drop may be incomplete. Stop the bucket's clients, and run it again.".into(),
    }
}
