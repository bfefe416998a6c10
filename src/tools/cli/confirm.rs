//! Confirmation prompts for commands that move or discard data.

use std::io::{self, BufRead, IsTerminal, Read, Write};

use kv_cli_runtime::CliError;

use crate::output::Output;

const ANSWER_BYTES_MAX: u64 = 1024;

/// Returns `true` if `yes` is set; otherwise flushes `output` and asks. The answer is read from standard input even if
/// that is not a terminal, so `yes | kv-cli ...` works. With `--json` or at end of input, fails with
/// [`CliError::Usage`].
pub fn confirmed(question: &str, yes: bool, output: &mut Output) -> Result<bool, CliError> {
    if yes {
        return Ok(true);
    }
    let unanswered = || CliError::Usage(format!("'{question}' requires confirmation; add --yes to skip the prompt"));
    if output.is_json() {
        return Err(unanswered());
    }
    output.flush()?;
    // It stays unlocked, so that another thread can report a signal. The answer can be read even if it is closed.
    let mut stderr = io::stderr();
    let _ = write!(stderr, "{question} [y/N] ").and_then(|()| stderr.flush());
    let stdin = io::stdin();
    let mut answer = vec![];
    stdin.lock().take(ANSWER_BYTES_MAX).read_until(b'\n', &mut answer).map_err(CliError::standard_input)?;
    if !stdin.is_terminal() || answer.is_empty() {
        let _ = writeln!(stderr);
    }
    if answer.is_empty() { Err(unanswered()) } else { Ok(is_yes(&answer)) }
}

fn is_yes(answer: &[u8]) -> bool {
    matches!(answer.trim_ascii().to_ascii_lowercase().as_slice(), b"y" | b"yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_is_yes() {
        assert!(["y\n", "Yes\n", " y "].into_iter().all(|answer| is_yes(answer.as_bytes())));
        assert!(["", "\n", "n\n", "yo\n"].into_iter().all(|answer| !is_yes(answer.as_bytes())));
    }

    #[test]
    fn json_mode_never_prompts() {
        let mut output = Output::new(true);
        assert!(confirmed("Commit this?", true, &mut output).unwrap());
        let refused = confirmed("Commit this?", false, &mut output).unwrap_err();
        assert!(refused.to_string().contains("--yes"), "{refused}");
    }
}
