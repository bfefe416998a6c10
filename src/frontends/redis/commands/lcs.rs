//! `LCS`: the longest common subsequence of two strings.

use bytes::Bytes;
use futures_util::future::try_join;
use kv_resp::Reply;

use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;

/// The limit on the product of the two lengths. Each cell takes one bit.
const CELLS_MAX: usize = 16 << 20;
const CELLS_PER_WORK_UNIT: usize = 8;

pub(super) const NOT_STRINGS: &str = "The specified keys must contain string values";

pub fn lcs(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let keys = [arguments.bytes()?, arguments.bytes()?].map(|name| client.key(name.clone()));
    let (command, options) = (arguments.command(), arguments.rest().to_vec());
    Ok(Task::new(Scope::Keys(keys.to_vec()), async move {
        let read = async |key| -> CommandResult<_> {
            let snapshot = client.get(key).await?;
            if snapshot.is_collection() {
                return Err(CommandError::other(NOT_STRINGS));
            }
            Ok(snapshot.single(client.on_siblings())?.map(|value| value.bytes.clone()).unwrap_or_default())
        };
        let (a, b) = try_join(read(&keys[0]), read(&keys[1])).await?;
        // Redis checks the types before the options.
        let comparison = Comparison::new([a, b], &mut Arguments::new(command, &options))?;
        Ok(client.workers().compute(comparison.cost(), move || comparison.reply()).await)
    }))
}

pub(super) struct Comparison {
    a: Bytes,
    b: Bytes,
    format: Format,
}

impl Comparison {
    pub fn new([a, b]: [Bytes; 2], options: &mut Arguments) -> CommandResult<Comparison> {
        let format = Format::parse(options)?;
        if (a.len() + 1).saturating_mul(b.len() + 1) > CELLS_MAX {
            let message = format!("the values are too long for LCS: the product of their lengths exceeds {CELLS_MAX}");
            return Err(CommandError::other(message));
        }
        Ok(Comparison { a, b, format })
    }

    /// In work units.
    pub fn cost(&self) -> usize {
        self.a.len() * self.b.len() / CELLS_PER_WORK_UNIT
    }

    pub fn reply(&self) -> Reply {
        self.format.reply(&self.a, &find_matches(&self.a, &self.b))
    }
}

/// A run of bytes that is contiguous in both strings.
struct Match {
    starts: [usize; 2],
    length: usize,
}

/// The runs of the subsequence that Redis would choose, last first.
fn find_matches(a: &[u8], b: &[u8]) -> Vec<Match> {
    // One row of the usual table of lengths, and for every cell whether the best path drops a byte of `a`.
    let mut row = vec![0_u32; b.len() + 1];
    let mut drops_a = vec![0_u8; (a.len() * b.len()).div_ceil(8)];
    for (i, byte_a) in a.iter().enumerate() {
        let mut diagonal = 0;
        for (j, byte_b) in b.iter().enumerate() {
            let (cell, left, above) = (i * b.len() + j, row[j], row[j + 1]);
            drops_a[cell / 8] |= u8::from(above > left) << (cell % 8);
            row[j + 1] = if byte_a == byte_b { diagonal + 1 } else { above.max(left) };
            diagonal = above;
        }
    }
    let (mut i, mut j, mut matches) = (a.len(), b.len(), Vec::<Match>::new());
    while i > 0 && j > 0 {
        let cell = (i - 1) * b.len() + j - 1;
        if a[i - 1] == b[j - 1] {
            let length = 1 + matches.pop_if(|next| next.starts == [i, j]).map_or(0, |next| next.length);
            (i, j) = (i - 1, j - 1);
            matches.push(Match { starts: [i, j], length });
        } else if drops_a[cell / 8] & (1 << (cell % 8)) != 0 {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    matches
}

#[derive(Default)]
struct Format {
    length_only: bool,
    indexes: bool,
    match_length_min: usize,
    with_match_length: bool,
}

impl Format {
    fn parse(arguments: &mut Arguments) -> CommandResult<Format> {
        let mut format = Format::default();
        while let Some(option) = arguments.keyword() {
            match &*option {
                "LEN" => format.length_only = true,
                "IDX" => format.indexes = true,
                "WITHMATCHLEN" => format.with_match_length = true,
                "MINMATCHLEN" => format.match_length_min = arguments.integer()?.max(0) as usize,
                _ => return Err(CommandError::Syntax),
            }
        }
        if format.length_only && format.indexes {
            return Err(CommandError::other("If you want both the length and indexes, please just use IDX."));
        }
        Ok(format)
    }

    fn reply(&self, a: &[u8], matches: &[Match]) -> Reply {
        let length = Reply::count(matches.iter().map(|run| run.length).sum());
        if self.length_only {
            return length;
        }
        if !self.indexes {
            return Reply::Bulk(
                matches.iter().rev().flat_map(|run| &a[run.starts[0]..][..run.length]).copied().collect(),
            );
        }
        let shown = matches.iter().filter(|run| run.length >= self.match_length_min).map(|run| {
            let ranges = run.starts.map(|start| Reply::Array([start, start + run.length - 1].map(Reply::count).into()));
            Reply::Array(ranges.into_iter().chain(self.with_match_length.then(|| Reply::count(run.length))).collect())
        });
        Reply::map([("matches", Reply::Array(shown.collect())), ("len", length)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::split;

    fn answer(options: &str) -> String {
        let format = Format::parse(&mut Arguments::new("lcs", &split(options))).unwrap();
        let matches = find_matches(b"ohmytext", b"mynewtext");
        let mut written = bytes::BytesMut::new();
        format.reply(b"ohmytext", &matches).encode(Default::default(), &mut written);
        String::from_utf8(written.to_vec()).unwrap().replace("\r\n", " ")
    }

    #[test]
    fn what_two_values_have_in_common() {
        assert_eq!(answer(""), "$6 mytext ");
        assert_eq!(answer("LEN"), ":6 ");
        let matches = "*2 *2 :4 :7 *2 :5 :8 *2 *2 :2 :3 *2 :0 :1 ";
        assert_eq!(answer("IDX"), format!("*4 $7 matches *2 {matches}$3 len :6 "));
        assert_eq!(answer("IDX MINMATCHLEN 4 WITHMATCHLEN"), "*4 $7 matches *1 *3 *2 :4 :7 *2 :5 :8 :4 $3 len :6 ");
    }
}
