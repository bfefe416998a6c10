//! Buffered standard output.
//!
//! A closed pipe (`| head`) ends the program quietly instead of causing a panic. Human-readable output has its control
//! characters escaped by [`text`].

use std::fmt;
use std::io::{self, IsTerminal, Write};

use kv_cli_runtime::{CliError, Name, text};
use kv_diagnostics::Problem;
use serde::Serialize;

use crate::table::Table;

pub struct Output {
    json: bool,
    /// Show all table columns regardless of terminal width.
    wide: bool,
    terminal: bool,
    bytes: Vec<u8>,
}

impl Output {
    pub fn new(json: bool) -> Output {
        Output { json, wide: false, terminal: io::stdout().is_terminal(), bytes: Vec::new() }
    }

    pub fn wide(self, wide: bool) -> Output {
        Output { wide, ..self }
    }

    /// Any recovery steps must be last.
    pub(crate) fn problems(&mut self, problems: &[Problem]) {
        let first_step = problems.iter().position(|problem| problem.is_recovery_step);
        for (index, problem) in problems.iter().enumerate() {
            if first_step == Some(index) {
                self.paragraph().line("Recovery steps, in order:");
            }
            self.paragraph().line(format_args!("* {} [{}]", problem.summary, problem.severity.name()));
            for detail in &problem.details {
                self.line(format_args!("  {detail}"));
            }
            for command in &problem.commands {
                self.line(format_args!("      {command}"));
            }
        }
    }

    pub fn is_json(&self) -> bool {
        self.json
    }

    /// Whether a view can be redrawn in place.
    pub fn is_live(&self) -> bool {
        self.terminal && !self.json
    }

    /// Appends bytes without escaping.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Appends a value, escaped if the output is a terminal. Returns `false` if escaping changed it.
    pub fn value(&mut self, value: &[u8]) -> bool {
        if !self.terminal {
            self.bytes(value);
            return true;
        }
        let text = text::data(value);
        self.bytes(text.as_bytes());
        text.as_bytes() == value
    }

    /// Appends a key and a newline. Non-UTF-8 keys without control characters are written to pipes as raw bytes.
    pub fn name(&mut self, name: &Name) {
        self.name_then(name, b"\n");
    }

    pub fn name_then(&mut self, name: &Name, separator: &[u8]) {
        let bytes: &[u8] = name.as_ref();
        if self.terminal || name.as_text().is_some() || bytes.iter().any(u8::is_ascii_control) {
            self.bytes(text::line(&name.to_string()).as_bytes());
        } else {
            self.bytes(bytes);
        }
        self.bytes(separator);
    }

    /// Appends one line, escaping any line breaks in it.
    pub fn line(&mut self, line: impl fmt::Display) {
        self.bytes(text::line(&line.to_string()).as_bytes());
        self.bytes(b"\n");
    }

    /// Appends an empty line.
    pub fn paragraph(&mut self) -> &mut Output {
        self.bytes(b"\n");
        self
    }

    pub fn lines(&mut self, lines: impl fmt::Display) {
        lines.to_string().split('\n').for_each(|line| self.line(line));
    }

    /// On a terminal, hides optional columns that do not fit and shows alert rows in red.
    pub fn table(&mut self, table: &Table) {
        if !self.terminal {
            return self.lines(table);
        }
        let (lines, hidden) = table.fitted(if self.wide { usize::MAX / 2 } else { columns() });
        for (line, is_alert) in lines {
            let (begin, end) = if is_alert && has_colour() { ("\x1b[31m", "\x1b[0m") } else { ("", "") };
            self.bytes(format!("{begin}{line}{end}\n").as_bytes());
        }
        if !hidden.is_empty() {
            self.line(format_args!("(--wide also shows {})", hidden.join(", ")));
        }
    }

    pub fn json(&mut self, document: &impl Serialize) {
        let text = serde_json::to_string_pretty(document).expect("reports have text keys and serialize into memory");
        self.bytes(text::json(&text).as_bytes());
        self.bytes(b"\n");
    }

    /// Appends the document with `--json`, and otherwise the line.
    pub fn json_or_line(&mut self, document: &impl Serialize, line: impl fmt::Display) {
        if self.json { self.json(document) } else { self.line(line) }
    }

    /// Appends a single-line JSON document, for streaming output.
    pub fn json_line(&mut self, document: &serde_json::Value) {
        self.bytes(text::json(&document.to_string()).as_bytes());
        self.bytes(b"\n");
    }

    /// Writes the buffer. Returns `false` if the reader has closed the pipe.
    pub fn flush(&mut self) -> Result<bool, CliError> {
        let mut stdout = io::stdout().lock();
        let written = stdout.write_all(&self.bytes).and_then(|()| stdout.flush());
        self.bytes.clear();
        match written {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            Err(error) => Err(CliError::Output(error)),
        }
    }

    #[cfg(test)]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }
}

fn columns() -> usize {
    let configured = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    let asked = || rustix::termios::tcgetwinsize(io::stdout()).ok().map(|size| usize::from(size.ws_col));
    configured.or_else(asked).filter(|columns| *columns > 0).unwrap_or(80)
}

/// Follows the convention at no-color.org.
fn has_colour() -> bool {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    set("NO_COLOR").is_none() && set("TERM").is_none_or(|term| term != "dumb")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(terminal: bool) -> Output {
        Output { terminal, ..Output::new(false) }
    }

    #[test]
    fn lines_escape_control_characters() {
        let mut output = at(false);
        output.line("zone a\u{1b}[31mb\nc");
        output.lines("one\ntwo\u{1b}");
        assert_eq!(output.text(), "zone a\\u{1b}[31mb\\nc\none\ntwo\\u{1b}\n");
    }

    #[test]
    fn pipes_get_raw_bytes_and_terminals_get_escaped_text() {
        let value = b"a\n\x1b[31m\xff";
        let mut pipe = at(false);
        let mut terminal = at(true);
        assert!(pipe.value(value) && !terminal.value(value) && at(true).value("grün\n".as_bytes()));
        assert_eq!((&pipe.bytes[..], terminal.text().as_str()), (&value[..], "a\n\\u{1b}[31m\\xff"));

        let names = [&b"gr\xfcn"[..], b"a\nb", b"\xff\n"].map(Name::new);
        let mut pipe = at(false);
        let mut terminal = at(true);
        names.iter().for_each(|name| pipe.name(name));
        names.iter().for_each(|name| terminal.name(name));
        assert_eq!(pipe.bytes, b"gr\xfcn\n\"a\\nb\"\n{\"base64\":\"/wo=\"}\n");
        assert_eq!(terminal.text(), "{\"base64\":\"Z3L8bg==\"}\n\"a\\nb\"\n{\"base64\":\"/wo=\"}\n");
    }
}
