//! Reads an existing password from standard input.

use std::io::{self, IsTerminal, Read};

use console::Term;
use encoding_rs::UTF_8;
use kv_cli_runtime::CliError;
use kv_wire::password::{InvalidPassword, PASSWORD_BYTES_MAX, Password};

/// Enough for the longest password in UTF-16, with a byte order mark and line endings.
const INPUT_BYTES_MAX: usize = 4 * PASSWORD_BYTES_MAX;

pub fn read() -> Result<Password, CliError> {
    let input = read_input().map_err(CliError::standard_input)?;
    parse(&input).map_err(|invalid| {
        CliError::Usage(format!("{invalid}; the user was not changed. Pass one line of text on standard input"))
    })
}

fn read_input() -> io::Result<Vec<u8>> {
    if io::stdin().is_terminal() {
        let terminal = [Term::stderr(), Term::stdout()].into_iter().find(Term::is_term);
        let terminal =
            terminal.ok_or_else(|| io::Error::other("cannot ask for a password: all output is redirected"))?;
        terminal.write_str("Password: ")?;
        return Ok(terminal.read_secure_line()?.into());
    }
    let mut input = vec![];
    io::stdin().take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut input)?;
    Ok(input)
}

/// Removes what editors and shells add. Spaces belong to the password.
fn parse(input: &[u8]) -> Result<Password, InvalidPassword> {
    if input.len() > INPUT_BYTES_MAX {
        return Err(InvalidPassword::TooLong);
    }
    // A byte order mark selects the encoding. Invalid bytes become U+FFFD, which no password may contain.
    let (text, ..) = UTF_8.decode(input);
    Password::new(text.trim_end_matches(['\r', '\n']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_line_endings_and_byte_order_marks_are_removed() {
        for input in [&b" a "[..], b" a \n", b" a \r\n\r\n", b"\xef\xbb\xbf a \r\n", b"\xff\xfe \0a\0 \0\r\0\n\0"] {
            assert_eq!(parse(input).unwrap(), Password::new(" a ").unwrap(), "{input:?}");
        }
    }

    #[test]
    fn other_input_is_refused() {
        for (input, expected) in [
            (&b""[..], InvalidPassword::Empty),
            (b"\xef\xbb\xbf\r\n", InvalidPassword::Empty),
            (b"web\npassword\n", InvalidPassword::SeveralLines),
            (b"caf\xe9", InvalidPassword::NotText),
            (b"a\0b\0\n\0", InvalidPassword::NotText),
            (&[b'a'; PASSWORD_BYTES_MAX + 1], InvalidPassword::TooLong),
        ] {
            assert_eq!(parse(input), Err(expected), "{input:?}");
        }
    }
}
