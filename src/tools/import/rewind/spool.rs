//! A temporary file of records, for data that may not fit into memory.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::marker::PhantomData;
use std::os::unix::fs::FileExt;

use kv_cli_runtime::CliError;
use kv_core::msgpack;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub struct Spool<T> {
    file: BufWriter<File>,
    end: u64,
    records: PhantomData<T>,
}

impl<T: Serialize + DeserializeOwned> Spool<T> {
    pub fn create() -> Result<Spool<T>, CliError> {
        Ok(Spool {
            file: BufWriter::new(tempfile::tempfile().map_err(CliError::temporary_file)?),
            end: 0,
            records: PhantomData,
        })
    }

    /// Returns the record's offset. The first is zero.
    pub fn push(&mut self, record: &T) -> Result<u64, CliError> {
        let body = msgpack::encode(record);
        self.file.write_all(&(body.len() as u64).to_be_bytes()).map_err(CliError::temporary_file)?;
        self.file.write_all(&body).map_err(CliError::temporary_file)?;
        let offset = self.end;
        self.end += (size_of::<u64>() + body.len()) as u64;
        Ok(offset)
    }

    /// Moves `offset` to the next record. `None` at the end.
    pub fn read(&mut self, offset: &mut u64) -> Result<Option<T>, CliError> {
        if *offset == self.end {
            return Ok(None);
        }
        self.read_record(offset).map(Some).map_err(CliError::temporary_file)
    }

    fn read_record(&mut self, offset: &mut u64) -> io::Result<T> {
        self.file.flush()?;
        let mut length = [0; size_of::<u64>()];
        self.file.get_ref().read_exact_at(&mut length, *offset)?;
        let mut body = vec![0; u64::from_be_bytes(length) as usize];
        self.file.get_ref().read_exact_at(&mut body, *offset + length.len() as u64)?;
        *offset += (length.len() + body.len()) as u64;
        msgpack::decode(&body).map_err(io::Error::other)
    }
}
