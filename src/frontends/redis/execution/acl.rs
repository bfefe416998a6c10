//! The `ACL` commands that need the command table.

use kv_core::access::Users;
use kv_core::access::acl::{AclUser, DEFAULT_USER, Passwords, check_user_name};
use kv_resp::Reply;

use crate::arguments::Arguments;
use crate::commands::acl::{file_of, rules_of, texts};
use crate::commands::{Scope, Task};
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};
use crate::session::Session;
use crate::store::acl::{is_implied, read_file};
use crate::table::{Acl, CATEGORIES, check_rules_once, commands_in, is_known};

pub fn task(subcommand: Acl, arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    match subcommand {
        Acl::SetUser => set_user(arguments, session),
        Acl::Load => load(session),
        Acl::DryRun => dry_run(arguments, session),
        Acl::Categories => {
            let reply = categories(arguments, session)?;
            Ok(Task::new(Scope::Keys(vec![]), async { Ok(reply) }))
        }
    }
}

fn set_user(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let mut rules = texts(arguments.rest())?;
    let name = rules.remove(0);
    check_user_name(&name).map_err(CommandError::other)?;
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let parser = client.acl_parser(is_known);
        let resets = rules.iter().any(|rule| rule.eq_ignore_ascii_case("reset"));
        let change = |users: &mut Users| {
            let current = match rules_of(users, &name) {
                Err(_) if resets => None,
                result => result?,
            };
            let user = parser.apply(current.unwrap_or_else(|| parser.new_user()), &rules);
            users.set_acl_user(&name, user.map_err(|error| error.reply())?);
            Ok(())
        };
        client.change_users(&format!("acl setuser {name}"), &change).await.map(|()| Reply::OK)
    }))
}

/// As in Redis, this also removes the users of `ACL SETUSER` that the file lacks. Those of `kv-cli user` stay.
fn load(session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let path = file_of(&client)?;
    Ok(Task::new(Scope::AfterKeys, async move {
        let parser = client.acl_parser(is_known);
        let read = move || {
            let mut definitions = read_file(&path, &parser)?;
            definitions.retain(|name, user| !is_implied(name, user, &parser));
            Ok::<_, String>(definitions)
        };
        let definitions = client.workers().run(read).await;
        let definitions = definitions.map_err(|error| CommandError::other(format!("{error}. No user was changed")))?;
        let source = Some(client.node().config.node.id);
        let change = |users: &mut Users| {
            for (name, user) in users.acl_users().clone() {
                if definitions.contains_key(&name) {
                    continue;
                }
                // The password of `CONFIG SET requirepass` stays. Otherwise a revoked one, or none, would apply again.
                if name == DEFAULT_USER && user.source.is_none() && matches!(user.passwords, Passwords::Listed(_)) {
                    users.set_acl_user(&name, AclUser { passwords: user.passwords, ..AclUser::unrestricted() });
                } else {
                    users.remove(&name);
                }
            }
            for (name, user) in &definitions {
                users.set_acl_user(name, AclUser { source, ..user.clone() });
            }
            Ok(())
        };
        client.apply_acl_file("acl load", &change).await.map(|()| Reply::OK)
    }))
}

fn dry_run(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let name = texts(std::slice::from_ref(arguments.bytes()?))?.remove(0);
    let databases = session.database_choice();
    let words = arguments.rest();
    let client = session.client.clone();
    let call = client.channel.shared.acl_settings().renames.resolve(words.to_vec()).map_err(|error| match error {
        CommandError::Arity(_) => error,
        _ => CommandError::other(format!("Command '{}' not found", quote(&words[0], QUOTE_BYTES_MAX))),
    });
    Ok(Task::new(Scope::AfterKeys, async move {
        let user = rules_of(&client.node().guard.current_users(), &name).map_err(CommandError::other)?;
        let user = user.ok_or_else(|| CommandError::other(format!("User '{name}' not found")))?;
        Ok(check_rules_once(&call?, &user.permissions, databases)
            .map_or_else(|denial| Reply::text(denial.details(&name)), |()| Reply::OK))
    }))
}

fn categories(arguments: &Arguments, session: &Session) -> CommandResult {
    let name = match arguments.rest() {
        [] => return Ok(Reply::Array(CATEGORIES.split(' ').map(Reply::text).collect())),
        [name] => quote(name, QUOTE_BYTES_MAX),
        _ => return Err(arguments.subcommand_error()),
    };
    let category = name.to_ascii_lowercase();
    if !is_known(&format!("@{category}")) {
        return Err(CommandError::other(format!("Unknown category '{name}'")));
    }
    let renames = &session.client.channel.shared.acl_settings().renames;
    Ok(Reply::Array(commands_in(&category, renames).map(Reply::text).collect()))
}
