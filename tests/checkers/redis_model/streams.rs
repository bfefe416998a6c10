//! The model of a stream with at most one group. An ID is `1-N`, and the model keeps only N.

use std::collections::BTreeMap;

use super::{Expected, KEY, bulk, integer, number, status};

pub const TEMPLATES: &str = "XADD 1-* f $e, XADD 1-* f $e, XADD MAXLEN 20 1-* f $e, XTRIM MINID $id, XDEL $id, XLEN, \
    XSETID 1-30, XRANGE - +, XREVRANGE + -, XREAD STREAMS $key $id, XGROUP CREATE $key g 0 MKSTREAM, \
    XGROUP SETID $key g $id, XGROUP DELCONSUMER $key g $n, XREADGROUP GROUP g $n COUNT 2 STREAMS $key >, \
    XREADGROUP GROUP g $n COUNT 3 STREAMS $key >, XACK g $id, XPENDING g - + 999, XCLAIM g $n 0 $id, \
    XAUTOCLAIM g $n 0 - COUNT 999, XINFO GROUPS $key";

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Stream {
    pub exists: bool,
    entries: BTreeMap<i64, String>,
    next: i64,
    /// The first ID that the group has not delivered.
    group: Option<i64>,
    /// The consumer of each pending entry.
    pending: BTreeMap<i64, String>,
}

impl Stream {
    pub fn run(&mut self, command: &[&str]) -> Expected {
        match *command {
            ["XADD", ref options @ .., "1-*", "f", value] => {
                self.entries.insert(self.next, value.into());
                (self.exists, self.next) = (true, self.next + 1);
                while options.last().is_some_and(|limit| self.entries.len() as i64 > number(limit)) {
                    self.entries.pop_first();
                }
                bulk(Some(format_id(self.next - 1).into()))
            }
            ["XTRIM", "MINID", id] => integer(self.entries.extract_if(..parse_id(id), |_, _| true).count() as i64),
            ["XDEL", id] => integer(self.entries.remove(&parse_id(id)).is_some()),
            ["XLEN"] => integer(self.entries.len() as i64),
            ["XSETID" | "XINFO", ..] if !self.exists => Expected::ErrorContaining("no such key"),
            ["XSETID", id] if !self.ids_from(parse_id(id) + 1).is_empty() => Expected::ErrorContaining("smaller"),
            ["XSETID", id] => {
                self.next = parse_id(id) + 1;
                status("OK")
            }
            ["XRANGE", "-", "+"] => Expected::Flat(self.words(self.entries.keys())),
            ["XREVRANGE", "+", "-"] => Expected::Flat(self.words(self.entries.keys().rev())),
            ["XREAD", .., id] => self.read_reply(&self.ids_from(parse_id(id) + 1)),
            ["XACK", "g", id] => integer(self.pending.remove(&parse_id(id)).is_some()),
            ["XGROUP", "CREATE", ..] if self.group.is_none() => {
                (self.exists, self.group) = (true, Some(0));
                status("OK")
            }
            ["XGROUP", ..] if !self.exists => Expected::ErrorContaining("requires the key to exist"),
            ["XINFO", ..] if self.group.is_none() => Expected::Array(vec![]),
            _ => self.group.map_or(Expected::ErrorContaining("NOGROUP"), |start| self.run_on_group(command, start)),
        }
    }

    fn run_on_group(&mut self, command: &[&str], start: i64) -> Expected {
        match *command {
            ["XGROUP", "CREATE", ..] => Expected::ErrorContaining("BUSYGROUP"),
            ["XGROUP", "SETID", .., id] => {
                self.group = Some(parse_id(id) + 1);
                status("OK")
            }
            ["XGROUP", "DELCONSUMER", .., name] => {
                integer(self.pending.extract_if(.., |_, owner| owner == name).count() as i64)
            }
            ["XREADGROUP", "GROUP", "g", name, "COUNT", count, ..] => {
                let ids = Vec::from_iter(self.ids_from(start).into_iter().take(number(count) as usize));
                self.pending.extend(ids.iter().map(|id| (*id, name.into())));
                self.group = Some(ids.last().map_or(start, |id| id + 1));
                self.read_reply(&ids)
            }
            ["XPENDING", ..] => Expected::Array(Vec::from_iter(self.pending.iter().map(|(id, owner)| {
                let [id, owner] = [format_id(*id), owner.clone()].map(|text| bulk(Some(text.into())));
                Expected::Array(vec![id, owner, Expected::Any, Expected::Any])
            }))),
            ["XCLAIM", "g", name, "0", id] => self.claim(name, |pending| pending == parse_id(id)).0,
            ["XAUTOCLAIM", "g", name, ..] => {
                let (claimed, deleted) = self.claim(name, |_| true);
                Expected::Array(vec![bulk(Some("0-0".into())), claimed, deleted])
            }
            ["XINFO", "GROUPS", _] => {
                let mut fields = Vec::from_iter((0..12).map(|_| Expected::Any));
                fields[5] = integer(self.pending.len() as i64);
                Expected::Array(vec![Expected::Array(fields)])
            }
            _ => panic!("the model does not implement {command:?}"),
        }
    }

    /// The claimed entries, and the IDs of those that no longer exist.
    fn claim(&mut self, name: &str, is_wanted: impl Fn(i64) -> bool) -> (Expected, Expected) {
        let wanted = self.pending.extract_if(.., |id, _| is_wanted(*id)).map(|(id, _)| id);
        let (claimed, deleted): (Vec<_>, Vec<_>) = wanted.partition(|id| self.entries.contains_key(id));
        self.pending.extend(claimed.iter().map(|id| (*id, name.into())));
        (Expected::Flat(self.words(claimed.iter())), Expected::Flat(deleted.into_iter().map(format_id).collect()))
    }

    fn ids_from(&self, start: i64) -> Vec<i64> {
        self.entries.range(start..).map(|(id, _)| *id).collect()
    }

    fn words<'a>(&self, ids: impl Iterator<Item = &'a i64>) -> Vec<String> {
        ids.flat_map(|id| [format_id(*id), "f".into(), self.entries[id].clone()]).collect()
    }

    fn read_reply(&self, ids: &[i64]) -> Expected {
        if ids.is_empty() { bulk(None) } else { Expected::Flat([vec![KEY.into()], self.words(ids.iter())].concat()) }
    }
}

fn parse_id(id: &str) -> i64 {
    number(&id[2..])
}

pub fn format_id(sequence: i64) -> String {
    format!("1-{sequence}")
}
