//! Replaces the command line that `ps` shows, as Redis does, because its options may include a password.

use std::fs::{self, File};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::{env, io};

use super::options::Options;

/// The position of `arg_start` in `/proc/self/stat`, counted from the field after the program's name.
const ARGUMENTS_FIELD: usize = 45;

/// Afterwards, [`env::args`] no longer returns the arguments.
pub fn replace(options: &Options) {
    let mut arguments = env::args_os();
    let mut title = arguments.next().unwrap_or_default().into_vec();
    if arguments.next().is_some_and(|first| first == "redis") {
        title.extend_from_slice(b" redis");
    }
    let host = options.bind.first().map_or("*", String::as_str);
    title.extend_from_slice(format!(" {host}:{}", options.port).as_bytes());
    if let Err(error) = overwrite_arguments(title)
        && options.password.is_some()
        && env::args_os().any(|argument| argument.as_encoded_bytes().starts_with(b"--requirepass"))
    {
        eprintln!("warning: other users can see the password in the process list ({error}); put it into a file");
    }
}

/// The title can be no longer than the arguments.
fn overwrite_arguments(mut title: Vec<u8>) -> io::Result<()> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(ARGUMENTS_FIELD);
    let bounds = Vec::from_iter(fields.take(2).filter_map(|field| field.parse::<u64>().ok()));
    let [start, end] = bounds[..] else { return Err(io::ErrorKind::Unsupported.into()) };
    let length = end.saturating_sub(start) as usize;
    if title.len() >= length {
        // A cut address would mislead.
        title.truncate(title.iter().rposition(|byte| *byte == b' ').unwrap_or(0).min(length.saturating_sub(1)));
    }
    title.resize(length, 0);
    File::options().write(true).open("/proc/self/mem")?.write_all_at(&title, start)
}
