//! Reads the directives of a `redis.conf`, of the files that it includes, and of the command line.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{env, fs};

use encoding_rs::UTF_8;

use super::error::{Result, in_file};

const INCLUDE_DEPTH_MAX: usize = 16;
pub const COMMAND_LINE: &str = "command line";

pub struct Directive {
    /// The file and the line.
    pub place: String,
    /// In lower case.
    pub name: String,
    pub values: Vec<String>,
}

impl Directive {
    pub fn value(&self) -> Result<&str> {
        if let [value] = &self.values[..] { Ok(value) } else { Err("expected one value".into()) }
    }

    pub fn flag(&self) -> Result<bool> {
        choose(self.value()?, &[("yes", true), ("no", false)])
    }

    /// The place and the name, without the parts of a mistyped line that may be a password.
    pub fn label(&self) -> String {
        let is_separator = |character: char| !character.is_ascii_alphanumeric() && !"-_".contains(character);
        let word = self.name.split(is_separator).next().unwrap_or_default();
        let secret = ["requirepass", "masterauth", "primaryauth"].into_iter().find(|name| word.starts_with(name));
        // A line with a single word may be the rest of a wrapped line.
        let is_wrapped = self.values.is_empty() && word == self.name && self.place != COMMAND_LINE;
        match secret {
            Some(name) => format!("{}: {name}", self.place),
            None if is_wrapped || word.is_empty() => self.place.clone(),
            None => format!("{}: {word}", self.place),
        }
    }
}

struct Reader {
    /// As in Redis, `dir` applies at once to the paths of later `include` and `dir` directives.
    dir: PathBuf,
    directives: Vec<Directive>,
    depth: usize,
}

/// The result has no `include`, and only absolute paths for `dir`.
pub fn read(mut arguments: Vec<OsString>) -> Result<Vec<Directive>> {
    let dir = env::current_dir().map_err(in_file(Path::new(".")))?;
    let mut reader = Reader { dir, directives: vec![], depth: 0 };
    let starts_with_dash = arguments.first().is_some_and(|first| first == "-");
    let reads_input = starts_with_dash || arguments.pop_if(|last| last == "-").is_some();
    let mut arguments = arguments.into_iter().skip(starts_with_dash.into()).peekable();
    if let Some(file) = arguments.next_if(|first| !is_option(first)) {
        reader.read_file(Path::new(&file))?;
    }
    if reads_input {
        let mut bytes = vec![];
        io::stdin().read_to_end(&mut bytes).map_err(|error| format!("standard input: {error}"))?;
        reader.read_text("standard input", &bytes)?;
    }
    while let Some(option) = arguments.next() {
        let Some(option) = option.as_encoded_bytes().strip_prefix(b"--") else {
            return Err("only the first argument may be a file; see --help".into());
        };
        let mut words = split(COMMAND_LINE, option)?;
        // A password may start with two dashes. Elsewhere, a missing value must not swallow the next option.
        if matches!(&words[..], [name] if name.eq_ignore_ascii_case(b"requirepass")) {
            words.extend(arguments.next().map(OsString::into_vec));
        }
        while let Some(value) = arguments.next_if(|next| !is_option(next)) {
            words.push(value.into_vec());
        }
        reader.add(COMMAND_LINE.into(), words)?;
    }
    Ok(reader.directives)
}

fn is_option(argument: &OsString) -> bool {
    argument.as_encoded_bytes().starts_with(b"--")
}

fn split(place: &str, line: &[u8]) -> Result<Vec<Vec<u8>>> {
    let words = kv_resp::split_words(line).ok_or_else(|| format!("{place}: the quotes are unbalanced"))?;
    Ok(words.into_iter().map(Vec::from).collect())
}

impl Reader {
    fn read_file(&mut self, path: &Path) -> Result<()> {
        self.read_text(&path.display().to_string(), &fs::read(path).map_err(in_file(path))?)
    }

    fn read_text(&mut self, file: &str, bytes: &[u8]) -> Result<()> {
        let (text, encoding, is_malformed) = UTF_8.decode(bytes);
        for (number, line) in (1..).zip(text.split('\n')) {
            // The comments of a file may be in any other encoding.
            if !line.trim_ascii_start().starts_with('#') {
                let place = format!("{file}:{number}");
                if is_malformed && line.contains(char::REPLACEMENT_CHARACTER) {
                    return Err(format!("{place}: the text is not {}", encoding.name()));
                }
                let words = split(&place, line.as_bytes())?;
                self.add(place, words)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, place: String, words: Vec<Vec<u8>>) -> Result<()> {
        let text = |word| String::from_utf8(word).map_err(|_| format!("{place}: the text is not UTF-8"));
        let mut words = words.into_iter().map(text);
        let Some(name) = words.next().transpose()?.map(|name| name.to_ascii_lowercase()) else { return Ok(()) };
        let mut values: Vec<_> = words.collect::<Result<_>>()?;
        match (&*name, &mut values[..]) {
            ("include", [pattern]) => return self.include(&place, pattern),
            ("include", _) => return Err(format!("{place}: include: expected one file")),
            ("dir", [path]) if !path.is_empty() => {
                self.dir.push(&path);
                *path = self.dir.display().to_string();
            }
            _ => {}
        }
        self.directives.push(Directive { place, name, values });
        Ok(())
    }

    fn include(&mut self, place: &str, pattern: &str) -> Result<()> {
        if self.depth == INCLUDE_DEPTH_MAX {
            return Err(format!("{place}: include: the files include each other"));
        }
        self.depth += 1;
        if pattern.contains(['*', '?', '[']) {
            // Redis uses glob(3), in which both characters negate a class.
            let pattern = pattern.replace("[^", "[!");
            let pattern = Path::new(&glob::Pattern::escape(&self.dir.to_string_lossy())).join(pattern);
            let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
            for file in glob::glob_with(&pattern.to_string_lossy(), options).map_err(in_file(&pattern))? {
                self.read_file(&file.map_err(in_file(&pattern))?)?;
            }
        } else {
            self.read_file(&self.dir.join(pattern))?;
        }
        self.depth -= 1;
        Ok(())
    }
}

pub fn number<N: FromStr + PartialOrd + Display>(text: &str, range: RangeInclusive<N>) -> Result<N> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("expected a number from {} to {}", range.start(), range.end()))
}

pub fn choose<T: Copy>(text: &str, choices: &[(&str, T)]) -> Result<T> {
    let chosen = choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(text)).map(|(_, value)| *value);
    chosen
        .ok_or_else(|| format!("expected one of {}", Vec::from_iter(choices.iter().map(|(word, _)| *word)).join(", ")))
}

pub fn file_name(text: &str) -> Result<PathBuf> {
    let is_name = !text.contains('/') && !["", ".", ".."].contains(&text);
    if is_name { Ok(text.into()) } else { Err("expected a name without a directory".into()) }
}
