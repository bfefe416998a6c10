//! Geospatial commands. An index is a sorted set whose scores are 52-bit geohashes.

mod grid;
pub mod search;

use bytes::Bytes;
use kv_core::collection::Collection;
use kv_core::collection::Kind::SortedSet;
use kv_resp::Reply;

use self::grid::Point;
use super::entry::Entry;
use super::{scores, sorted_sets};
use crate::arguments::{Arguments, Keyword};
use crate::error::{CommandError, CommandResult};

/// The leading options of `GEOADD`, and the other arguments.
fn split_options(arguments: &[Bytes]) -> (&[Bytes], &[Bytes]) {
    arguments.split_at(arguments.iter().take_while(|word| matches!(&*Keyword::new(word), "NX" | "XX" | "CH")).count())
}

pub fn is_conditional(arguments: &[Bytes]) -> bool {
    split_options(arguments).0.iter().any(|option| !option.eq_ignore_ascii_case(b"ch"))
}

pub fn geoadd(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (options, places) = split_options(arguments.rest());
    let has = |name: &[u8]| options.iter().any(|option| option.eq_ignore_ascii_case(name));
    let ((places, []), false) = (places.as_chunks(), has(b"nx") && has(b"xx")) else {
        return Err(CommandError::Syntax);
    };
    let mut words = options.to_vec();
    for [longitude, latitude, member] in places {
        words.extend([parse_point(longitude, latitude)?.score().to_string().into(), member.clone()]);
    }
    sorted_sets::zadd(&mut Arguments::new("zadd", &words), entry)
}

pub fn geopos(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    describe_each(arguments, entry, |point| point.map_or(Reply::NullArray, point_reply))
}

pub fn geohash(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    describe_each(arguments, entry, |point| point.map_or(Reply::Null, |point| Reply::text(point.geohash())))
}

pub fn geodist(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (from, to) = (arguments.bytes()?, arguments.bytes()?);
    let unit = if arguments.rest().len() == 1 { parse_unit(arguments)? } else { arguments.end().map(|()| 1.0)? };
    entry.read(SortedSet, |set| {
        let points = locate(set, from)?.zip(locate(set, to)?);
        Ok(points.map_or(Reply::Null, |(from, to)| distance_reply(from.meters_to(to) / unit)))
    })
}

fn describe_each(arguments: &Arguments, entry: &mut Entry, describe: fn(Option<Point>) -> Reply) -> CommandResult {
    entry.read(SortedSet, |set| {
        arguments
            .rest()
            .iter()
            .map(|member| locate(set, member).map(describe))
            .collect::<CommandResult<_>>()
            .map(Reply::Array)
    })
}

fn locate(set: &Collection, member: &[u8]) -> CommandResult<Option<Point>> {
    Ok(set.score(member)?.map(Point::from_score))
}

fn parse_point(longitude: &[u8], latitude: &[u8]) -> CommandResult<Point> {
    let (longitude, latitude) = (scores::parse(longitude)?, scores::parse(latitude)?);
    let invalid = || CommandError::other(format!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}"));
    Some(Point { longitude, latitude }).filter(Point::is_valid).ok_or_else(invalid)
}

/// In meters.
fn parse_unit(arguments: &mut Arguments) -> CommandResult<f64> {
    match arguments.keyword().as_deref() {
        Some("M") => Ok(1.0),
        Some("KM") => Ok(1000.0),
        Some("FT") => Ok(0.3048),
        Some("MI") => Ok(1609.34),
        _ => Err(CommandError::other("unsupported unit provided. please use M, KM, FT, MI")),
    }
}

fn distance_reply(distance: f64) -> Reply {
    Reply::text(format!("{distance:.4}"))
}

fn point_reply(point: Point) -> Reply {
    let text = |degrees: f64| format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.').to_owned();
    Reply::Array([point.longitude, point.latitude].map(|degrees| Reply::Double(text(degrees).into())).into())
}
