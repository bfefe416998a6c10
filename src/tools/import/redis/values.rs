//! Reads the keys of a Redis database, with commands that block the server only briefly and need little of its memory.
//!
//! Each page of `SCAN` costs one round trip for the types and one for the sizes. Small values are then read together,
//! as many as fit the [`Budget`]. A value that is large, of unknown size or changing is read on its own, in parts.

use kv_cli_runtime::page_file::{CollectionBuilder, LARGE_BYTES};
use kv_core::collection::Kind;

use super::budget::{Budget, PAGE_ELEMENTS_MAX, Pager, Size};
use super::error::{Error, reply};
use super::reader::Reader;
use super::stream::StreamReader;
use super::types::{NO_TTL, Page, Type, add_part, command, memory_usage, size};
use super::{bloom, field_ttls};
use crate::dataset::Found;
use crate::writer::MESSAGE_BYTES_MAX;

/// Attempts to read a key that keeps changing.
const ATTEMPTS_MAX: usize = 3;
/// The elements from which the server estimates the memory of a large collection.
const SAMPLES: usize = 10_000;
/// The most that a reply needs for an element beyond its memory, and for a key's TTL.
const FRAMING_BYTES: usize = 48;
const WOULD_EVICT: &str = "reading its elements would make Redis evict keys; raise its maxmemory and import again";

/// Takes the name of a key, and returns whether to continue.
type Emit<'a> = &'a mut dyn FnMut(Vec<u8>, Found) -> bool;

impl Reader {
    /// Reads a page of keys from the selected database. Returns whether `emit` took all of them.
    pub fn read_keys(&mut self, keys: Vec<Vec<u8>>, emit: Emit) -> Result<bool, Error> {
        let mut typed = vec![];
        let mut small = vec![];
        let mut alone = vec![];
        let mut unread = vec![];
        self.server.send(keys.iter().map(|key| command("TYPE", key)))?;
        for key in keys {
            match reply(self.server.receive::<String>())? {
                Ok(name) if let Some(kind) = Type::parse(&name) => typed.push((key, kind)),
                Ok(name) if name == "none" => unread.push((key, Found::Gone)),
                _ => alone.push(key),
            }
        }
        if !self.finish(unread, emit)? {
            return Ok(false);
        }
        self.server.send(typed.iter().flat_map(|(key, kind)| kind.measure(key, PAGE_ELEMENTS_MAX)))?;
        for (key, kind) in typed {
            let Size { elements, bytes } = kind.receive_size(&mut self.server)?;
            let one_page = elements.filter(|elements| *elements <= PAGE_ELEMENTS_MAX).zip(bytes);
            match one_page.map(|(elements, bytes)| bytes + (elements + 1) * FRAMING_BYTES) {
                Some(bytes) if bytes <= self.budget.reply_bytes => small.push((key, kind, bytes)),
                _ => alone.push(key),
            }
        }
        while !small.is_empty() {
            let mut room = self.budget()?.reply_bytes;
            let fitting =
                small.iter().take_while(|(.., bytes)| room.checked_sub(*bytes).map(|left| room = left).is_some());
            let batch: Vec<_> = small.drain(..fitting.count().max(1)).collect();
            let read =
                |(key, kind, _): &(Vec<u8>, Type, _)| [kind.page(key, 0, PAGE_ELEMENTS_MAX), command("PTTL", key)];
            self.server.send(batch.iter().flat_map(read))?;
            // `emit` may block, and the server would hold the remaining replies meanwhile.
            let mut found = vec![];
            for (key, kind, _) in batch {
                match (reply(kind.receive(&mut self.server, 0, PAGE_ELEMENTS_MAX))?, reply(self.server.receive())?) {
                    (Ok(Page { items, next: None }), Ok(ttl_ms)) => found.push((key, kind.found(items, ttl_ms))),
                    _ => alone.push(key),
                }
            }
            if !self.finish(found, emit)? {
                return Ok(false);
            }
        }
        for key in alone {
            let found = self.read_alone(&key)?;
            if !self.finish(vec![(key, found)], emit)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn finish(&mut self, mut found: Vec<(Vec<u8>, Found)>, emit: Emit) -> Result<bool, Error> {
        field_ttls::add(self, &mut found)?;
        if self.confirms_reads && !found.is_empty() {
            self.check()?;
        }
        Ok(found.into_iter().all(|(key, found)| emit(key, found)))
    }

    fn read_alone(&mut self, key: &[u8]) -> Result<Found, Error> {
        for attempt in 0..ATTEMPTS_MAX {
            match reply(self.read_key(key, attempt > 0))? {
                Ok(Some(found)) => return Ok(found),
                Err(reason) if !reason.starts_with("WRONGTYPE") => {
                    return Ok(Found::Skipped(format!("Redis refused to read it: {reason}")));
                }
                _ => {}
            }
        }
        Ok(Found::Skipped("it kept changing while it was read; stop its writers and import again".into()))
    }

    /// Returns `None` if the key changed between two parts. A retry avoids parts if the server can afford that.
    fn read_key(&mut self, key: &[u8], is_retry: bool) -> Result<Option<Found>, Error> {
        let budget = self.budget()?;
        let name: String = self.server.query(command("TYPE", key))?;
        if name == "stream" {
            return self.read_stream(key, budget);
        }
        if name == Kind::Bloom.name() {
            return bloom::read(&mut self.server, key);
        }
        let kind = match Type::parse(&name) {
            Some(kind) => kind,
            None if name == "none" => return Ok(Some(Found::Gone)),
            None => return Ok(Some(Found::Skipped(format!("KV does not support the type {name}")))),
        };
        self.server.send(kind.measure(key, SAMPLES))?;
        let measured = kind.receive_size(&mut self.server)?;
        let elements = measured.elements.unwrap_or(usize::MAX).max(1);
        let bytes = measured.bytes.unwrap_or(0);
        let is_whole = is_retry
            && measured.bytes.is_some()
            && bytes.saturating_add(elements.saturating_mul(FRAMING_BYTES)) <= budget.burst_bytes;
        let items = match kind {
            Type::String if bytes > MESSAGE_BYTES_MAX => {
                return Ok(Some(Found::Skipped(format!("it is too large: more than {} MiB", MESSAGE_BYTES_MAX >> 20))));
            }
            Type::String if bytes > budget.reply_bytes && !is_whole => self.read_string(key, bytes)?,
            Type::String => Some(Vec::from_iter(self.server.query::<Option<Vec<u8>>>(command("GET", key))?)),
            _ if bytes / elements > budget.element_bytes_max => return Ok(Some(Found::Skipped(WOULD_EVICT.into()))),
            Type::List if is_whole => Some(self.server.query(command("LRANGE", key).arg(0).arg(-1).take())?),
            _ => return self.read_pages(key, kind, measured),
        };
        items.map(|items| Ok(kind.found(items, self.server.query(command("PTTL", key))?))).transpose()
    }

    fn read_stream(&mut self, key: &[u8], budget: Budget) -> Result<Option<Found>, Error> {
        let elements: usize = self.server.query(command("XLEN", key))?;
        let bytes = reply(self.server.query::<usize>(memory_usage(key, SAMPLES)))?.ok();
        if bytes.and_then(|bytes| bytes.checked_div(elements)) > Some(budget.element_bytes_max) {
            return Ok(Some(Found::Skipped(WOULD_EVICT.into())));
        }
        StreamReader::read(self, key, Size { elements: Some(elements), bytes })
    }

    /// Reads the string twice, because its parts could otherwise belong to different values.
    fn read_string(&mut self, key: &[u8], length: usize) -> Result<Option<Vec<Vec<u8>>>, Error> {
        let mut read = || -> Result<Vec<u8>, Error> {
            let mut value = Vec::with_capacity(length);
            loop {
                let start = value.len();
                let count = self.budget()?.reply_bytes;
                let part: Vec<u8> =
                    self.server.query(command("GETRANGE", key).arg(start).arg(start + count - 1).take())?;
                value.extend(&part);
                if part.len() < count || value.len() > length {
                    return Ok(value);
                }
            }
        };
        let value = read()?;
        Ok((value.len() == length && value == read()?).then(|| vec![value]))
    }

    fn read_pages(&mut self, key: &[u8], kind: Type, measured: Size) -> Result<Option<Found>, Error> {
        let mut builder = CollectionBuilder::default();
        let mut pager = Pager::new(measured, kind.overhead_bytes());
        let mut items = Vec::<Vec<u8>>::new();
        let mut bytes = 0;
        let mut next = Some(0);
        while let Some(position) = next {
            let count = pager.next_count(self.budget()?);
            self.server.send([kind.page(key, position, count)])?;
            let mut page = kind.receive(&mut self.server, position, count)?;
            // The pages of a list overlap by one element. If that differs, the list has shifted, and further pages
            // would skip or repeat elements.
            if kind == Type::List && position > 0 {
                if items.last() != page.items.first() {
                    return Ok(None);
                }
                page.items.remove(0);
            }
            pager.record(kind.elements(&page), size(&page.items));
            if bytes > LARGE_BYTES && !page.items.is_empty() {
                let part = self.with_field_ttls(key, kind.found(std::mem::take(&mut items), NO_TTL))?;
                if let skipped @ Found::Skipped(_) = add_part(&mut builder, part) {
                    return Ok(Some(skipped));
                }
                bytes = 0;
            }
            bytes += size(&page.items);
            items.extend(page.items);
            next = page.next;
        }
        let last = kind.found(items, self.server.query(command("PTTL", key))?);
        Ok(Some(if builder.is_empty() { last } else { add_part(&mut builder, self.with_field_ttls(key, last)?) }))
    }

    fn with_field_ttls(&mut self, key: &[u8], part: Found) -> Result<Found, Error> {
        let mut found = [(key.into(), part)];
        field_ttls::add(self, &mut found)?;
        let [(_, part)] = found;
        Ok(part)
    }
}
