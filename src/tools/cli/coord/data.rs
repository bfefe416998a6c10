//! Input and display of znode data.

use std::io::Read;

use kv_cli_runtime::{CliError, text};

/// One byte over the largest size that any coordination service accepts, so that the service rejects oversized input.
const BYTES_MAX: u64 = (1 << 20) + 1;

/// Returns the argument's bytes, or standard input for `-`.
pub fn from_argument(argument: &str) -> Result<Vec<u8>, CliError> {
    if argument != "-" {
        return Ok(argument.as_bytes().to_vec());
    }
    let mut data = vec![];
    let read = std::io::stdin().lock().take(BYTES_MAX).read_to_end(&mut data);
    read.map(|_| data).map_err(CliError::standard_input)
}

/// Returns a one-line preview of `data`.
pub fn brief(data: &[u8]) -> String {
    const SHOWN_MAX: usize = 100;
    let text = text::data(data).replace('\n', "\\n").replace('\t', "\\t");
    match text.char_indices().nth(SHOWN_MAX) {
        None => text,
        Some((end, _)) => format!("{}…", &text[..end]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previews_are_escaped_and_truncated() {
        assert_eq!(brief(b"a\nb"), r"a\nb");
        assert_eq!(brief(&[b'x'; 101]), format!("{}…", "x".repeat(100)));
        assert_eq!(brief(&[b'x'; 100]), "x".repeat(100));
    }
}
