//! Reads text files.

use std::fs;
use std::path::Path;

use encoding_rs::UTF_8;

use super::source::line_of;

/// Reads a UTF-8 file, or one whose byte order mark names another encoding.
pub fn read(path: &Path) -> Result<String, String> {
    let bytes = fs::read(path).map_err(|error| {
        let text = error.to_string();
        text.split(" (os error").next().unwrap_or_default().to_lowercase()
    })?;
    let (text, encoding, is_malformed) = UTF_8.decode(&bytes);
    if is_malformed {
        let line = line_of(&text, text.find(char::REPLACEMENT_CHARACTER).unwrap_or_default());
        return Err(format!("line {line} is not valid {}; save the file as UTF-8", encoding.name()));
    }
    Ok(text.into_owned())
}
