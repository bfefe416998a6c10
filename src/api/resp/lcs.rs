//! The longest common subsequence of two values (`LCS`).

use bytes::Bytes;

use super::arguments::Arguments;
use super::protocol::Reply;
use super::refusal::Refusal;

/// Pairs of bytes that are compared: a moment's work, and 64 MiB for a moment.
const PAIRS_MAX: usize = 16 << 20;

/// What is wanted to be known of it.
#[derive(Default)]
pub struct Wanted {
    length: bool,
    places: bool,
    least: usize,
    lengths: bool,
}

/// Bytes that follow each other in both values, last byte included.
struct Match {
    one: (usize, usize),
    other: (usize, usize),
}

impl Wanted {
    /// What the options say.
    pub fn parse(arguments: &mut Arguments) -> Result<Wanted, Refusal> {
        let mut wanted = Wanted::default();
        while let Some(option) = arguments.option() {
            match option.as_str() {
                "LEN" => wanted.length = true,
                "IDX" => wanted.places = true,
                "WITHMATCHLEN" => wanted.lengths = true,
                "MINMATCHLEN" => wanted.least = arguments.number::<i64>()?.max(0) as usize,
                _ => return Err(Refusal::Syntax),
            }
        }
        if wanted.length && wanted.places {
            let reason = "If you want both the length and indexes, please just use IDX.";
            return Err(Refusal::Other(reason.into()));
        }
        Ok(wanted)
    }

    /// What two values have in common.
    pub fn answer(&self, one: &[u8], other: &[u8]) -> Result<Reply, Reply> {
        if (one.len() + 1).saturating_mul(other.len() + 1) > PAIRS_MAX {
            return Err(Reply::Error("ERR the values are too long to be compared".into()));
        }
        let width = other.len() + 1;
        // How much the first i bytes of one and the first j of the other have in common.
        let mut common = vec![0u32; (one.len() + 1) * width];
        for (i, a) in one.iter().enumerate() {
            for (j, b) in other.iter().enumerate() {
                common[(i + 1) * width + j + 1] = match a == b {
                    true => common[i * width + j] + 1,
                    false => common[i * width + j + 1].max(common[(i + 1) * width + j]),
                };
            }
        }
        let length = common[one.len() * width + other.len()] as usize;
        if self.length {
            return Ok(Reply::count(length));
        }
        let (mut i, mut j, mut text, mut matches) =
            (one.len(), other.len(), Vec::with_capacity(length), Vec::<Match>::new());
        while i > 0 && j > 0 {
            if one[i - 1] == other[j - 1] {
                (i, j) = (i - 1, j - 1);
                text.push(one[i]);
                match matches.last_mut().filter(|last| last.one.0 == i + 1 && last.other.0 == j + 1) {
                    Some(last) => (last.one.0, last.other.0) = (i, j),
                    None => matches.push(Match { one: (i, i), other: (j, j) }),
                }
            } else if common[(i - 1) * width + j] > common[i * width + j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        if !self.places {
            text.reverse();
            return Ok(Reply::Bulk(Bytes::from(text)));
        }
        let range = |(from, to): (usize, usize)| Reply::Array(vec![Reply::count(from), Reply::count(to)]);
        let matches = matches.into_iter().filter_map(|found| {
            let length = found.one.1 - found.one.0 + 1;
            let shown = [range(found.one), range(found.other)].into_iter();
            let length_shown = self.lengths.then(|| Reply::count(length));
            (length >= self.least).then(|| Reply::Array(shown.chain(length_shown).collect()))
        });
        Ok(Reply::map([("matches", Reply::Array(matches.collect())), ("len", Reply::count(length))]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(options: &str) -> String {
        let words: Vec<Bytes> = options.split_whitespace().map(|word| Bytes::from(word.to_string())).collect();
        let wanted = Wanted::parse(&mut Arguments::new("lcs", &words)).unwrap();
        let mut written = bytes::BytesMut::new();
        wanted.answer(b"ohmytext", b"mynewtext").unwrap().encode(Default::default(), &mut written);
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
