//! Reads the commands of one file.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use bytes::Bytes;

use super::{AofOptions, Words, number};

const LINE_BYTES_MAX: u64 = 1 << 10;
/// The default of `proto-max-bulk-len`.
const WORD_BYTES_MAX: u64 = 512 << 20;

pub enum ReadError {
    /// The file ends within a command.
    Cut,
    Malformed,
    Other(String),
}

pub struct Reader<'a> {
    input: BufReader<File>,
    options: &'a AofOptions,
    line: Vec<u8>,
    pub offset: u64,
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> ReadError {
        ReadError::Other(error.to_string())
    }
}

impl<'a> Reader<'a> {
    pub fn open(path: &Path, offset: u64, options: &'a AofOptions) -> io::Result<Reader<'a>> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        Ok(Reader { input: BufReader::with_capacity(1 << 16, file), options, line: vec![], offset })
    }

    /// The first word is the command's original name in lower case.
    pub fn next_command(&mut self) -> Result<Option<Words>, ReadError> {
        loop {
            match self.input.fill_buf()?.first() {
                None => return Ok(None),
                // An annotation, such as a timestamp.
                Some(b'#') => self.offset += self.input.skip_until(b'\n')? as u64,
                Some(_) => break,
            }
        }
        let count = self.length(b'*')?;
        let mut words = (0..count).map(|_| self.word()).collect::<Result<Words, _>>()?;
        let name = words.first().ok_or(ReadError::Malformed)?.to_ascii_lowercase();
        words[0] = self.options.original_names.get(&name).cloned().unwrap_or_else(|| name.into());
        Ok(Some(words))
    }

    fn length(&mut self, marker: u8) -> Result<u64, ReadError> {
        self.line.clear();
        let read = (&mut self.input).take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line)? as u64;
        self.offset += read;
        match &self.line[..] {
            [first, ..] if *first != marker => Err(ReadError::Malformed),
            [_, digits @ .., b'\r', b'\n'] => number(digits).ok_or(ReadError::Malformed),
            line if line.ends_with(b"\n") || read == LINE_BYTES_MAX => Err(ReadError::Malformed),
            _ => Err(ReadError::Cut),
        }
    }

    fn word(&mut self) -> Result<Bytes, ReadError> {
        let length = self.length(b'$')?;
        if length > WORD_BYTES_MAX {
            return Err(ReadError::Other(format!("an argument has {length} bytes, which KV cannot store")));
        }
        let with_end = length + 2;
        let mut word = Vec::with_capacity(with_end.min(1 << 20) as usize);
        let read = (&mut self.input).take(with_end).read_to_end(&mut word)? as u64;
        self.offset += read;
        if read < with_end {
            return Err(ReadError::Cut);
        }
        if !word.ends_with(b"\r\n") {
            return Err(ReadError::Malformed);
        }
        word.truncate(length as usize);
        Ok(word.into())
    }
}
