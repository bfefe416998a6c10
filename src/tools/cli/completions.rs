//! `kv-cli completions` and `kv-cli man`: shell completions and man pages, generated from the clap definitions.

use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;
use kv_cli_runtime::{CliError, Exit};

use crate::options;
use crate::output::Output;

const COMPLETIONS_HELP: &str = "\
Examples:
  kv-cli completions bash > ~/.local/share/bash-completion/completions/kv-cli
  kv-cli completions zsh > ~/.zfunc/_kv-cli         with ~/.zfunc in fpath
  kv-cli completions fish > ~/.config/fish/completions/kv-cli.fish";

/// Print a shell completion script
#[derive(Args, Debug)]
#[command(after_help = COMPLETIONS_HELP)]
pub struct Completions {
    /// Shell to generate the script for
    shell: Shell,
}

impl Completions {
    pub fn run(self, mut command: Command, output: &mut Output) -> Result<Exit, CliError> {
        let mut script = vec![];
        clap_complete::generate(self.shell, &mut command, "kv-cli", &mut script);
        output.bytes(&script);
        Ok(Exit::Done)
    }
}

/// Write a man page for each command
#[derive(Args, Debug)]
#[command(hide = true)]
pub struct Man {
    /// Existing output directory
    #[arg(value_parser = options::path())]
    folder: PathBuf,
}

impl Man {
    pub fn run(self, command: Command) -> Result<Exit, CliError> {
        clap_mangen::generate_to(command, &self.folder).map_err(|error| CliError::file(&self.folder, error))?;
        Ok(Exit::Done)
    }
}
