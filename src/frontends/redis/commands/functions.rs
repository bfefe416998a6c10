//! `FUNCTION`. `FCALL` runs as a script.

use std::sync::Arc;

use kv_core::glob::Pattern;
use kv_lua::{Function, Library};
use kv_rdb::payload;
use kv_resp::Reply;
use kv_wire::tree::FUNCTIONS_BYTES_MAX;
use xxhash_rust::xxh3::xxh3_64;

use super::task::{Scope, Task};
use crate::arguments::{Arguments, Keyword, check_pattern_length};
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote, script_error};
use crate::semantics::dump::to_command_error;
use crate::session::Session;
use crate::store::Client;
use crate::store::functions::{Libraries, change_libraries, too_large};

const ENGINE: &str = "LUA";

pub fn load(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (source, options) = arguments.rest().split_last().ok_or(CommandError::Syntax)?;
    if let Some(option) = options.iter().find(|option| !option.eq_ignore_ascii_case(b"replace")) {
        return Err(CommandError::other(format!("Unknown option given: {}", quote(option, QUOTE_BYTES_MAX))));
    }
    if source.len() > FUNCTIONS_BYTES_MAX {
        return Err(too_large());
    }
    let (client, source, replaces) = (session.client.clone(), source.clone(), !options.is_empty());
    Ok(Task::new(Scope::AfterKeys, async move {
        let digest = xxh3_64(&source);
        let library = client.workers().run(move || Library::load(source).map(Arc::new)).await.map_err(script_error)?;
        let add = |libraries, is_repeat| with_library(libraries, &library, replaces, is_repeat);
        change_once(&client, &format!("load {:.QUOTE_BYTES_MAX$}", library.name), digest, add).await?;
        Ok(Reply::text(&library.name))
    }))
}

fn with_library(mut all: Libraries, new: &Arc<Library>, replaces: bool, is_repeat: bool) -> CommandResult<Libraries> {
    match all.iter_mut().find(|known| known.name == new.name) {
        Some(known) if replaces => *known = new.clone(),
        Some(known) if is_repeat && known.source == new.source => {}
        Some(_) => return Err(CommandError::other(format!("Library '{}' already exists", new.name))),
        None => all.push(new.clone()),
    }
    Ok(all)
}

pub fn dump(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let catalog = client.functions().await?;
        let encoded = payload::encode_libraries(catalog.libraries.iter().map(|library| &library.source));
        encoded.map(Reply::Bulk).map_err(to_command_error)
    }))
}

pub fn restore(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let encoded = arguments.bytes()?.clone();
    let policy = arguments.keyword().unwrap_or(Keyword::new(b"APPEND"));
    arguments.end().map_err(|_| arguments.subcommand_error())?;
    if !matches!(&*policy, "APPEND" | "REPLACE" | "FLUSH") {
        return Err(CommandError::other(
            "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    }
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let decode = move || (xxh3_64(&encoded), payload::decode_libraries(&encoded, FUNCTIONS_BYTES_MAX));
        let (digest, sources) = client.workers().run(decode).await;
        if matches!(sources, Err(kv_rdb::Error::TooLarge)) {
            return Err(too_large());
        }
        let mut restored = vec![];
        for source in sources.map_err(to_command_error)? {
            restored
                .push(client.workers().run(move || Library::load(source).map(Arc::new)).await.map_err(script_error)?);
        }
        let add = |libraries, is_repeat| {
            let kept = if &*policy == "FLUSH" { vec![] } else { libraries };
            restored.iter().try_fold(kept, |all, new| with_library(all, new, &*policy == "REPLACE", is_repeat))
        };
        change_once(&client, "restore", digest, add).await
    }))
}

pub fn delete(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (client, name) = (session.client.clone(), arguments.bytes()?.clone());
    Ok(Task::new(Scope::AfterKeys, async move {
        let remove = |mut libraries: Libraries, is_repeat: bool| {
            let is_found = libraries.extract_if(.., |library| library.name == name).count() > 0;
            (is_found || is_repeat).then_some(libraries).ok_or(CommandError::other("Library not found"))
        };
        change_once(&client, &format!("delete {}", quote(&name, QUOTE_BYTES_MAX)), xxh3_64(&name), remove).await
    }))
}

pub fn flush(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let mode = arguments.keyword();
    arguments.end().map_err(|_| arguments.subcommand_error())?;
    if !matches!(mode.as_deref(), None | Some("ASYNC" | "SYNC")) {
        return Err(CommandError::other("FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move { change(&client, "flush", |_| Ok(vec![])).await }))
}

/// For a change that fails the second time. `apply` is told whether another node has just received the same command,
/// as happens when a Cluster client sends it to every primary.
async fn change_once(
    client: &Client,
    audited: &str,
    digest: u64,
    apply: impl Fn(Libraries, bool) -> CommandResult<Libraries>,
) -> CommandResult {
    if client.functions().await.is_ok_and(|catalog| apply(catalog.libraries.to_vec(), false).is_ok()) {
        client.node().announce_repeat(digest).await;
    }
    let repeats = &client.node().redis.repeats;
    let result = change(client, audited, |libraries| apply(libraries?, repeats.contains(digest))).await;
    repeats.remove(digest);
    result
}

async fn change(
    client: &Client,
    audited: &str,
    change: impl Fn(CommandResult<Libraries>) -> CommandResult<Libraries>,
) -> CommandResult {
    let result = change_libraries(client.node(), &client.channel.shared.functions, change).await;
    client.caller.changed(&format!("function {audited}"), &result);
    result.map(|()| Reply::OK)
}

pub fn list(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (client, mut with_code, mut pattern) = (session.client.clone(), false, None);
    while let Some(option) = arguments.optional() {
        match &*Keyword::new(option) {
            "WITHCODE" if !with_code => with_code = true,
            "LIBRARYNAME" if pattern.is_none() => {
                let given = arguments.optional().ok_or(CommandError::other("library name argument was not given"))?;
                check_pattern_length(given.len())?;
                pattern = Some(Pattern::new(&given.to_ascii_lowercase()));
            }
            _ => return Err(CommandError::other(format!("Unknown argument {}", quote(option, QUOTE_BYTES_MAX)))),
        }
    }
    Ok(Task::new(Scope::AfterKeys, async move {
        let catalog = client.functions().await?;
        let list = move || {
            let matches = |name: &str| pattern.iter().all(|pattern| pattern.matches(name.to_lowercase().as_bytes()));
            let wanted = catalog.libraries.iter().filter(|library| matches(&library.name));
            Reply::Array(wanted.map(|library| describe(library, with_code)).collect())
        };
        Ok(client.workers().run(list).await)
    }))
}

fn describe(Library { name, source, functions }: &Library, with_code: bool) -> Reply {
    let function = |Function { name, description, flags }: &Function| {
        let flags = Reply::Set(flags.iter().map(|flag| Reply::Status(flag.clone().into())).collect());
        Reply::map([("name", Reply::text(name)), ("description", Reply::maybe(description.clone())), ("flags", flags)])
    };
    let functions = Reply::Array(functions.iter().map(function).collect());
    let fields = [("library_name", Reply::text(name)), ("engine", Reply::text(ENGINE)), ("functions", functions)];
    Reply::map(fields.into_iter().chain(with_code.then(|| ("library_code", Reply::Bulk(source.clone())))))
}

pub fn stats(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let catalog = client.functions().await?;
        let counts = [("libraries_count", catalog.libraries.len()), ("functions_count", catalog.function_count())];
        let engine = Reply::map(counts.map(|(name, count)| (name, Reply::count(count))));
        Ok(Reply::map([("running_script", Reply::Null), ("engines", Reply::map([(ENGINE, engine)]))]))
    }))
}
