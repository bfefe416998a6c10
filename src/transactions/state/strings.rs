//! Sequences of byte strings in one buffer, each after its length. They decode without an allocation.

use bytes::{Buf, Bytes, BytesMut};

const LENGTH_BYTES: usize = size_of::<u32>();

#[inline]
pub fn put(out: &mut BytesMut, string: &[u8]) {
    out.extend_from_slice(&(string.len() as u32).to_be_bytes());
    out.extend_from_slice(string);
}

/// Appends what `write` appends as one string.
#[inline]
pub fn put_with<T>(out: &mut BytesMut, write: impl FnOnce(&mut BytesMut) -> T) -> T {
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    let start = out.len();
    let result = write(out);
    let length = (out.len() - start) as u32;
    out[start - LENGTH_BYTES..start].copy_from_slice(&length.to_be_bytes());
    result
}

/// Like [`Strings`], without reference counts.
#[inline]
pub fn slices(mut buffer: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = buffer.try_get_u32().ok()?;
        buffer.split_off(..length as usize)
    })
}

/// Yields the strings of a buffer two at a time.
pub fn pairs(buffer: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut strings = slices(buffer);
    std::iter::from_fn(move || strings.next().zip(strings.next()))
}

/// Yields the strings of a buffer.
#[derive(Clone)]
pub struct Strings(pub Bytes);

impl Iterator for Strings {
    type Item = Bytes;

    #[inline]
    fn next(&mut self) -> Option<Bytes> {
        let length = self.0.try_get_u32().ok()? as usize;
        (length <= self.0.len()).then(|| self.0.split_to(length))
    }
}
