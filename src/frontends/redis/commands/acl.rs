//! The `ACL` commands, except those in `execution::acl`, which need the command table.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kv_core::access::Users;
use kv_core::access::acl::{AclUser, DEFAULT_USER, Parser, Selector};
use kv_core::sync::lock;
use kv_resp::Reply;
use kv_wire::access::{Secret, passwords_of};

use super::parameter::{Change, Parameter, infallible, invalid, parse_between};
use super::task::{Scope, Task};
use crate::arguments::{Arguments, weight};
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::Client;
use crate::store::acl::Definitions;
use crate::store::acl_log::CAPACITY_MAX;

const LOG_ENTRIES: &str = "acllog-max-len";
const ARGUMENT_BYTES_MAX: usize = 256 << 10;
/// Stands for the permissions of a user of `kv-cli user`, which rules cannot express. It is no valid rule.
const HAS_GRANTS: &str = "kv-grants";
/// No client learns the password. Setting it therefore always takes effect, unless it is this text.
pub(super) const HIDDEN: &str = "(hidden)";

pub const PARAMETERS: &[Parameter] = &[
    Parameter::fixed("aclfile", |session| file_of(&session.client).unwrap_or_default().display().to_string()),
    Parameter::fixed("acl-pubsub-default", |session| {
        let settings = session.client.channel.shared.acl_settings();
        if settings.starts_with_all_channels { "allchannels" } else { "resetchannels" }.into()
    }),
    Parameter {
        name: LOG_ENTRIES,
        get: |session| lock(&session.client.channel.shared.acl_log).capacity().to_string(),
        set: Some(set_log_entries),
    },
    Parameter {
        name: "requirepass",
        get: |session| if session.is_default_open() { "" } else { HIDDEN }.into(),
        set: Some(set_password),
    },
];

fn set_log_entries(session: &Session, value: &str) -> CommandResult<Change> {
    let capacity = parse_between(LOG_ENTRIES, value.as_bytes(), 0, CAPACITY_MAX as i64)?;
    let shared = session.client.channel.shared.clone();
    Ok(infallible(move || lock(&shared.acl_log).set_capacity(capacity as usize)))
}

fn set_password(session: &Session, value: &str) -> CommandResult<Change> {
    if value.contains(char::REPLACEMENT_CHARACTER) {
        return Err(invalid("requirepass", "the value is not UTF-8"));
    }
    let passwords = passwords_of(Some(value).filter(|value| !value.is_empty()));
    let client = session.client.clone();
    Ok(Box::pin(async move {
        let change = |users: &mut Users| {
            let user = rules_of(users, DEFAULT_USER)?.unwrap_or_else(AclUser::unrestricted);
            users.set_acl_user(DEFAULT_USER, AclUser { passwords: passwords.clone(), ..user });
            Ok(())
        };
        client.announce_password(passwords.clone()).await;
        client.change_users("set the password of user default", &change).await
    }))
}

/// `None` if there is no such user. Fails if the user has grants instead of rules.
pub fn rules_of(users: &Users, name: &str) -> Result<Option<AclUser>, String> {
    match users.acl_users().get(name) {
        Some(user) => Ok(Some(user.clone())),
        None if users.by_name.contains_key(name) => Err(format!(
            "user {name} has grants instead of ACL rules; manage it with `kv-cli user`, or replace it with \
             `ACL SETUSER {name} reset ...`"
        )),
        None => Ok((name == DEFAULT_USER).then(AclUser::unrestricted)),
    }
}

/// Invalid UTF-8 is replaced, and so matches no user and no rule.
pub fn texts(words: &[Bytes]) -> CommandResult<Vec<String>> {
    if weight(words) > ARGUMENT_BYTES_MAX {
        return Err(CommandError::other(format!("the arguments exceed {ARGUMENT_BYTES_MAX} bytes")));
    }
    Ok(words.iter().map(|word| String::from_utf8_lossy(word).into()).collect())
}

pub fn file_of(client: &Client) -> CommandResult<PathBuf> {
    client.channel.shared.acl_settings().file.clone().ok_or(CommandError::other(
        "This Redis instance is not configured to use an ACL file. KV stores the changes of ACL SETUSER by itself",
    ))
}

/// A task that shows the users as they are once the earlier commands have finished.
fn show(session: &Session, reply: impl FnOnce(&Users, &Parser) -> Reply + 'static) -> CommandResult<Task> {
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        Ok(reply(&client.node().guard.current_users(), &client.acl_parser(|_| false)))
    }))
}

fn names(users: &Users) -> Vec<&str> {
    let mut names = Vec::from_iter(users.by_name.keys().map(String::as_str));
    if let Err(position) = names.binary_search(&DEFAULT_USER) {
        names.insert(position, DEFAULT_USER);
    }
    names
}

pub fn users(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    show(session, |users, _| Reply::Array(names(users).into_iter().map(Reply::text).collect()))
}

pub fn list(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    show(session, |users, parser| {
        let line = |name| match rules_of(users, name) {
            Ok(Some(user)) => parser.line(name, &user),
            _ => format!("user {name} on {HAS_GRANTS}"),
        };
        Reply::Array(names(users).into_iter().map(line).map(Reply::text).collect())
    })
}

pub fn get_user(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let name = texts(arguments.rest())?.remove(0);
    show(session, move |users, parser| {
        let (flags, user) = match rules_of(users, &name) {
            Ok(None) => return Reply::Null,
            Ok(Some(user)) => (parser.flags(&user), user),
            Err(_) => (vec!["on", HAS_GRANTS], AclUser::default()),
        };
        let hashes = parser.passwords_of(&user).listed().iter().map(|digest| Reply::text(&digest.0));
        let selectors = user.permissions.others.iter().map(|selector| Reply::map(selector_fields(selector)));
        let mut fields = vec![
            ("flags", Reply::Set(flags.into_iter().map(Reply::text).collect())),
            ("passwords", Reply::Array(hashes.collect())),
        ];
        fields.extend(selector_fields(&user.permissions.root));
        fields.push(("selectors", Reply::Array(selectors.collect())));
        Reply::map(fields)
    })
}

fn selector_fields(selector: &Selector) -> Vec<(&'static str, Reply)> {
    let mut fields = vec![
        ("commands", Reply::text(selector.command_rules())),
        ("keys", Reply::text(selector.key_rules())),
        ("channels", Reply::text(selector.channel_rules())),
    ];
    // Only Valkey has this field, so a client of Redis may not expect it.
    if let Some(rule) = selector.database_rule() {
        fields.push(("databases", Reply::text(if rule == "resetdbs" { "" } else { &rule })));
    }
    fields
}

pub fn delete_users(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let names = texts(arguments.rest())?;
    if names.iter().any(|name| name == DEFAULT_USER) {
        return Err(CommandError::other("The 'default' user cannot be removed"));
    }
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let known = Vec::from_iter(names.iter().filter(|name| client.node().guard.knows(name)).map(String::as_str));
        let count = AtomicUsize::new(0);
        let change = |users: &mut Users| {
            let before = users.by_name.len();
            for name in &names {
                users.remove(name);
            }
            // A repeated attempt may find that the first one has deleted them.
            count.fetch_max(before - users.by_name.len(), Ordering::Relaxed);
            Ok(())
        };
        client.change_users(&format!("acl deluser {}", known.join(" ")), &change).await?;
        Ok(Reply::count(count.into_inner()))
    }))
}

pub fn generate_password(arguments: &mut Arguments, _: &Session) -> CommandResult<Task> {
    let bits = match arguments.rest().len() {
        0 => 256,
        1 => arguments.integer()?,
        _ => return Err(arguments.subcommand_error()),
    };
    if !(1..=4096).contains(&bits) {
        return Err(CommandError::other(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
        ));
    }
    let digits = (bits as usize).div_ceil(4);
    Ok(Task::new(Scope::Keys(vec![]), async move {
        let mut password = String::new();
        while password.len() < digits {
            password += &Secret::draw().0;
        }
        Ok(Reply::text(&password[..digits]))
    }))
}

pub fn log(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let count = match arguments.rest().len() {
        0 => Some(10),
        1 if arguments.skip_keyword("RESET") => None,
        1 => Some(arguments.clamped()?),
        _ => return Err(arguments.subcommand_error()),
    };
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let mut log = lock(&client.channel.shared.acl_log);
        let Some(count) = count else {
            log.clear();
            client.caller.began("acl log reset");
            return Ok(Reply::OK);
        };
        Ok(log.reply(&client.caller, count, client.now_ms()))
    }))
}

pub fn save(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let path = file_of(&client)?;
    Ok(Task::new(Scope::AfterKeys, async move {
        let parser = client.acl_parser(|_| false);
        let guard = client.node().guard.clone();
        let write = move || {
            // Otherwise an earlier save could replace the file with older users.
            static SAVING: Mutex<()> = Mutex::new(());
            let _saving = lock(&SAVING);
            let users = guard.current_users();
            let with_rules = |name: &str| Some((name.to_owned(), rules_of(&users, name).ok()??));
            let saved = Definitions::from_iter(names(&users).into_iter().filter_map(with_rules));
            let text = String::from_iter(saved.iter().map(|(name, user)| parser.line(name, user) + "\n"));
            replace_file(&path, &text).map(|()| saved).map_err(|error| format!("{}: {error}", path.display()))
        };
        let saved = client.workers().run(write).await;
        let saved = saved.map_err(|error| CommandError::other(format!("the users were not saved: {error}")))?;
        // From now on the file defines them, so removing a line from it removes the user.
        let source = Some(client.node().config.node.id);
        let change = |users: &mut Users| {
            for name in saved.keys() {
                if let Some(user) = users.acl_users().get(name) {
                    users.set_acl_user(name, AclUser { source, ..user.clone() });
                }
            }
            Ok(())
        };
        client.apply_acl_file("acl save", &change).await.map(|()| Reply::OK)
    }))
}

/// Atomic and durable.
fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_added_extension("tmp");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    if let Ok(metadata) = fs::metadata(path) {
        file.set_permissions(metadata.permissions())?;
    }
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}
