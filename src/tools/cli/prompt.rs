//! The interactive prompt, with history and completion. It starts when `kv-cli` runs on a terminal without a command.

use std::fs::DirBuilder;
use std::io::{self, IsTerminal};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use kv_cli_runtime::{Exit, interrupt, note};
use kv_core::sort::ColdSort;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::Validator;
use rustyline::{Context, Editor, Helper};

use crate::command::{Cli, execute};
use crate::import::has_credentials;
use crate::output::Output;

pub fn is_possible() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// Runs commands until the user exits. `cluster` holds the connection options to pass to each command.
pub fn run(cluster: &str) -> ExitCode {
    let mut editor = match Editor::<CommandCompleter, DefaultHistory>::new() {
        Ok(editor) => editor,
        Err(error) => {
            note(format_args!("error: cannot start the prompt: {error}"));
            return Exit::Usage.into();
        }
    };
    editor.set_helper(Some(CommandCompleter));
    let history = history();
    if let Some(file) = &history {
        // The file does not exist on first use.
        _ = editor.load_history(file);
    }
    note("Enter kv-cli commands such as `get foo`. Type `help` for a list, or press Ctrl-D to exit.");
    while !interrupt::is_terminating() {
        match editor.readline("kv> ") {
            Ok(line) if matches!(line.trim(), "exit" | "quit") => break,
            Ok(line) if line.trim().is_empty() => {}
            Ok(line) => {
                if !shlex::split(&line).unwrap_or_default().iter().any(|word| has_credentials(word)) {
                    // History is best effort.
                    _ = editor.add_history_entry(&line);
                }
                run_line(cluster, &line);
            }
            Err(ReadlineError::Interrupted) => {}
            Err(_) => break,
        }
    }
    if let Some(file) = history {
        _ = editor.save_history(&file);
    }
    Exit::Done.into()
}

fn run_line(cluster: &str, line: &str) {
    let Some(words) = shlex::split(&format!("kv-cli{cluster} {line}")) else {
        return note("error: unterminated quote");
    };
    match Cli::try_parse_from(words) {
        Ok(Cli { connection, json, wide, command: Some(command) }) => {
            // The command has printed its own error, and the prompt goes on.
            _ = execute(connection, Output::new(json).wide(wide), command);
        }
        Ok(_) => {}
        // This also prints `--help`, which clap reports as an error.
        Err(error) => _ = error.print(),
    }
}

/// Returns the history file's path in the XDG state directory, creating the directory if needed.
fn history() -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").filter(|folder| !folder.is_empty()).map(PathBuf::from);
    let folder = state.or_else(|| Some(std::env::home_dir()?.join(".local/state")))?.join("kv");
    DirBuilder::new().recursive(true).mode(0o700).create(&folder).ok()?;
    Some(folder.join("history"))
}

struct CommandCompleter;

impl Completer for CommandCompleter {
    type Candidate = String;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        let prefix = line[..at].rfind(char::is_whitespace).map_or(0, |space| space + 1);
        Ok((prefix, candidates(&line[..prefix], &line[prefix..at])))
    }
}

impl Hinter for CommandCompleter {
    type Hint = String;
}

impl Highlighter for CommandCompleter {}
impl Validator for CommandCompleter {}
impl Helper for CommandCompleter {}

/// Returns the subcommands and options that can follow `before` and start with `begun`.
fn candidates(before: &str, prefix: &str) -> Vec<String> {
    let mut command = Cli::command();
    command.build();
    for word in before.split_whitespace() {
        if let Some(inner) = command.find_subcommand(word) {
            command = inner.clone();
        }
    }
    let options = command.get_arguments().filter(|option| !option.is_hide_set()).filter_map(|option| option.get_long());
    let options = options.map(|name| format!("--{name}")).filter(|_| prefix.starts_with('-'));
    let commands =
        command.get_subcommands().filter(|inner| !inner.is_hide_set()).map(|inner| inner.get_name().to_string());
    let mut found: Vec<String> = commands.chain(options).filter(|word| word.starts_with(prefix)).collect();
    found.cold_sort();
    found.iter_mut().for_each(|word| word.push(' '));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_and_options_are_completed() {
        assert_eq!(candidates("", "re"), ["read ", "repair ", "restore "]);
        assert_eq!(candidates("cluster ", "st"), ["status "]);
        assert_eq!(candidates("read foo ", "--buc"), ["--bucket "]);
        assert_eq!(candidates("read ", "--ver"), [""; 0]);
    }
}
