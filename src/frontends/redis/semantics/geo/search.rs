//! `GEOSEARCH` and its older forms.

use bytes::Bytes;
use kv_core::allowance;
use kv_core::collection::Kind::SortedSet;
use kv_core::collection::{Collection, Contents, End};
use kv_resp::Reply;

use super::grid::{Point, Polygon, Shape};
use super::{distance_reply, locate, parse_point, parse_unit, point_reply};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::elements::bulk;
use crate::semantics::{Entry, scores};

/// The work units of measuring and formatting a member.
const MEMBER_COST: usize = 16;
/// A search with `ANY` checks after this many members whether it has enough.
const SEARCH_STEP: usize = 128;
/// About a second.
const EDGE_TESTS_MAX: usize = 500_000_000;

#[derive(Default)]
struct Query {
    center: Option<Point>,
    shape: Option<Shape>,
    /// With its center. The shape is then a circle around it.
    polygon: Option<(Polygon, Point)>,
    /// In meters.
    unit: f64,
    order: Option<End>,
    count: Option<usize>,
    takes_any: bool,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    stores_distance: bool,
}

struct Found<'a> {
    member: &'a [u8],
    score: f64,
    distance: f64,
}

impl Query {
    fn parse(command: &str, arguments: &mut Arguments, set: &Collection, is_stored: bool) -> CommandResult<Query> {
        let (mut query, is_search, mut is_from_member) = (Query::default(), command.starts_with("geosearch"), None);
        if command.contains("bymember") && set.is_empty() {
            arguments.take(3)?;
        } else if !is_search {
            query.parse_center(arguments, set, command.contains("bymember"))?;
            query.parse_circle(arguments)?;
        }
        while let Some(option) = arguments.keyword() {
            match (&*option, arguments.rest().len(), is_search) {
                ("WITHDIST", ..) => query.with_distance = true,
                ("WITHHASH", ..) => query.with_hash = true,
                ("WITHCOORD", ..) => query.with_coordinates = true,
                ("ANY", ..) => query.takes_any = true,
                ("ASC", ..) => query.order = Some(End::Front),
                ("DESC", ..) => query.order = Some(End::Back),
                ("COUNT", ..) => match arguments.clamped()? {
                    0 => return Err(CommandError::other("COUNT must be > 0")),
                    count => query.count = Some(count),
                },
                ("STORE", _, false) | ("STOREDIST", ..) if is_stored => {
                    query.stores_distance = &*option == "STOREDIST";
                    arguments.take(usize::from(!is_search))?;
                }
                _ if query.polygon.is_some() => return Err(CommandError::Syntax),
                ("BYPOLYGON", 3.., true) if query.center.is_none() && query.shape.is_none() => {
                    query.parse_polygon(arguments)?
                }
                ("FROMMEMBER", _, true) if *is_from_member.get_or_insert(true) => {
                    query.parse_center(arguments, set, true)?
                }
                ("FROMLONLAT", _, true) if !*is_from_member.get_or_insert(false) => {
                    query.parse_center(arguments, set, false)?
                }
                ("BYRADIUS", 2.., true) if !matches!(query.shape, Some(Shape::Rectangle { .. })) => {
                    query.parse_circle(arguments)?
                }
                ("BYBOX", 3.., true) if !matches!(query.shape, Some(Shape::Circle(_))) => {
                    query.parse_rectangle(arguments)?
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        Err(CommandError::other(if is_stored && query.has_details() {
            let subject = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            format!("{subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if is_search && query.center.is_none() {
            format!("exactly one of FROMMEMBER or FROMLONLAT can be specified for {command}")
        } else if is_search && query.shape.is_none() {
            format!("exactly one of BYRADIUS and BYBOX can be specified for {command}")
        } else if query.takes_any && query.count.is_none() {
            "the ANY argument requires COUNT argument".into()
        } else {
            return Ok(query);
        }))
    }

    fn parse_center(&mut self, arguments: &mut Arguments, set: &Collection, is_member: bool) -> CommandResult<()> {
        let first = arguments.bytes()?;
        self.center = Some(match is_member {
            true if set.is_empty() => Point::default(),
            true => locate(set, first)?.ok_or(CommandError::other("could not decode requested zset member"))?,
            false => parse_point(first, arguments.bytes()?)?,
        });
        Ok(())
    }

    fn parse_circle(&mut self, arguments: &mut Arguments) -> CommandResult<()> {
        let radius = parse_length(arguments, "radius")?;
        if radius < 0.0 {
            return Err(CommandError::other("radius cannot be negative"));
        }
        self.unit = parse_unit(arguments)?;
        self.shape = Some(Shape::Circle(radius * self.unit));
        Ok(())
    }

    fn parse_rectangle(&mut self, arguments: &mut Arguments) -> CommandResult<()> {
        let (width, height) = (parse_length(arguments, "width")?, parse_length(arguments, "height")?);
        if width.min(height) < 0.0 {
            return Err(CommandError::other("height or width cannot be negative"));
        }
        self.unit = parse_unit(arguments)?;
        self.shape = Some(Shape::Rectangle { across: width * self.unit / 2.0, along: height * self.unit / 2.0 });
        Ok(())
    }

    fn parse_polygon(&mut self, arguments: &mut Arguments) -> CommandResult<()> {
        let count = arguments.clamped().map_err(|_| CommandError::other("invalid number of vertices"))?;
        let words = arguments.take(2 * count).ok().filter(|_| count >= 3);
        let (pairs, _) =
            words.ok_or(CommandError::other("GEOSEARCH BYPOLYGON must have at least 3 vertices"))?.as_chunks();
        let polygon = Polygon(pairs.iter().map(|[x, y]| parse_point(x, y)).collect::<CommandResult<_>>()?);
        let (middle, radius) = polygon.bounds();
        let center = polygon.center();
        self.center = Some(middle);
        self.shape = Some(Shape::Circle(radius));
        self.polygon = Some((polygon, center));
        self.unit = 1.0;
        Ok(())
    }

    /// The distance of a point that is inside.
    fn measure(&self, point: Point) -> Option<f64> {
        match &self.polygon {
            Some((polygon, center)) => polygon.contains(point).then(|| center.meters_to(point)),
            None => Some(self.shape?.measure(self.center?, point)? / self.unit),
        }
    }

    fn has_details(&self) -> bool {
        self.with_distance || self.with_hash || self.with_coordinates
    }

    fn run<'a>(&self, set: &'a Collection) -> CommandResult<Vec<Found<'a>>> {
        let Some((center, shape)) = self.center.zip(self.shape) else { return Ok(vec![]) };
        let (mut found, count) = (vec![], self.count.unwrap_or(usize::MAX));
        let edges = self.polygon.as_ref().map_or(0, |(polygon, _)| polygon.0.len());
        let mut edge_tests = 0;
        'cells: for scores in shape.cover(center) {
            let ranks = set.rank_of(scores.start as f64, b"")?..set.rank_of(scores.end as f64, b"")?;
            for ranks in ranks.clone().step_by(SEARCH_STEP).map(|start| start..ranks.end.min(start + SEARCH_STEP)) {
                allowance::spend((MEMBER_COST + edges) * ranks.len())?;
                edge_tests += edges * ranks.len();
                if edge_tests > EDGE_TESTS_MAX {
                    return Err(CommandError::other("the polygon has too many vertices for the members around it"));
                }
                found.extend(set.by_rank(ranks, false)?.into_iter().filter_map(|(member, score)| {
                    Some(Found { member, score, distance: self.measure(Point::from_score(score))? })
                }));
                if self.takes_any && found.len() >= count {
                    found.truncate(count);
                    break 'cells;
                }
            }
        }
        match self.order.or((self.count.is_some() && !self.takes_any).then_some(End::Front)) {
            Some(End::Front) => found.sort_by(|left, right| left.distance.total_cmp(&right.distance)),
            Some(End::Back) => found.sort_by(|left, right| right.distance.total_cmp(&left.distance)),
            None => {}
        }
        found.truncate(count);
        Ok(found)
    }

    fn describe(&self, Found { member, score, distance }: Found) -> Reply {
        let details = [
            Some(bulk(member)),
            self.with_distance.then(|| distance_reply(distance)),
            self.with_hash.then_some(Reply::Integer(score as i64)),
            self.with_coordinates.then(|| point_reply(Point::from_score(score))),
        ];
        Reply::Array(details.into_iter().flatten().collect())
    }
}

fn parse_length(arguments: &mut Arguments, name: &str) -> CommandResult<f64> {
    scores::parse(arguments.bytes()?).map_err(|_| CommandError::other(format!("need numeric {name}")))
}

pub fn search(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.read(SortedSet, |set| {
        let query = Query::parse(arguments.command(), arguments, set, false)?;
        let describe = |found| if query.has_details() { query.describe(found) } else { bulk(found.member) };
        Ok(Reply::Array(query.run(set)?.into_iter().map(describe).collect()))
    })
}

/// `kv.geodump command argument...` is the reading half of a search that stores its result. It replies like `kv.zdump`.
pub fn dump(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let command = arguments.keyword().ok_or(CommandError::Syntax)?.to_lowercase();
    entry.read(SortedSet, |set| {
        let query = Query::parse(&command, arguments, set, true)?;
        let members = query.run(set)?.into_iter().map(|Found { member, score, distance }| {
            (Bytes::copy_from_slice(member), if query.stores_distance { distance } else { score })
        });
        let contents = Contents::SortedSet(members.collect());
        Ok(Reply::Array(vec![Reply::count(contents.len()), Reply::Bulk(contents.encode())]))
    })
}
