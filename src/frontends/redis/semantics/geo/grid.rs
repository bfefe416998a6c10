//! Geohashes and distances, with Redis's constants. Published geohash crates use another range of latitudes, so their
//! hashes differ from the scores in an imported index.

use std::ops::Range;

/// For each coordinate.
const BITS: u32 = 26;
const LONGITUDE: Axis = Axis(180.0);
/// The extent of the Web Mercator projection.
const LATITUDE: Axis = Axis(85.051_128_78);
const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
const HALF_EQUATOR_METERS: f64 = 20_037_726.37;

/// The degrees from minus to plus this number.
#[derive(Clone, Copy)]
struct Axis(f64);

impl Axis {
    fn cell(self, degrees: f64, bits: u32) -> i64 {
        ((degrees + self.0) / (2.0 * self.0) * f64::from(1 << bits)) as i64
    }

    fn start(self, cell: i64, bits: u32) -> f64 {
        -self.0 + cell as f64 / f64::from(1 << bits) * (2.0 * self.0)
    }

    fn center(self, cell: i64) -> f64 {
        f64::midpoint(self.start(cell, BITS), self.start(cell + 1, BITS)).clamp(-self.0, self.0)
    }
}

fn interleave(column: i64, row: i64) -> u64 {
    (0..u32::BITS).map(|bit| (((column >> bit & 1) << 1 | row >> bit & 1) as u64) << (2 * bit)).sum()
}

fn even_bits(hash: u64) -> i64 {
    (0..u32::BITS).map(|bit| ((hash >> (2 * bit) & 1) << bit) as i64).sum()
}

/// In degrees.
#[derive(Clone, Copy, Default)]
pub struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

impl Point {
    pub fn is_valid(&self) -> bool {
        self.longitude.abs() <= LONGITUDE.0 && self.latitude.abs() <= LATITUDE.0
    }

    pub fn score(self) -> u64 {
        self.hash(LATITUDE)
    }

    pub fn from_score(score: f64) -> Point {
        let hash = score as i128 as u64;
        Point { longitude: LONGITUDE.center(even_bits(hash >> 1)), latitude: LATITUDE.center(even_bits(hash)) }
    }

    /// The standard form, padded to 11 characters.
    pub fn geohash(self) -> String {
        let (hash, digits) = (self.hash(Axis(90.0)), b"0123456789bcdefghjkmnpqrstuvwxyz");
        (1..=10).map(|place| char::from(digits[(hash >> (2 * BITS - 5 * place)) as usize % 32])).chain(['0']).collect()
    }

    fn hash(self, latitude: Axis) -> u64 {
        interleave(LONGITUDE.cell(self.longitude, BITS), latitude.cell(self.latitude, BITS))
    }

    /// The haversine formula.
    pub fn meters_to(self, other: Point) -> f64 {
        let [from, to] = [self, other].map(|point| point.latitude.to_radians());
        let across = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if across == 0.0 {
            return EARTH_RADIUS_METERS * (to - from).abs();
        }
        let along = ((to - from) / 2.0).sin();
        2.0 * EARTH_RADIUS_METERS * (along * along + from.cos() * to.cos() * across * across).sqrt().min(1.0).asin()
    }
}

/// In meters from the center to the edge.
#[derive(Clone, Copy)]
pub enum Shape {
    Circle(f64),
    Rectangle { across: f64, along: f64 },
}

impl Shape {
    /// The distance of a point that is inside.
    pub fn measure(self, center: Point, point: Point) -> Option<f64> {
        let (meters, corner) = (center.meters_to(point), Point { latitude: point.latitude, ..center });
        let is_inside = match self {
            Shape::Circle(radius) => meters <= radius,
            Shape::Rectangle { across, along } => {
                corner.meters_to(center) <= along && point.meters_to(corner) <= across
            }
        };
        is_inside.then_some(meters)
    }

    /// Ranges of scores that cover the shape: the center's cell and up to eight neighbors.
    pub fn cover(self, center: Point) -> Vec<Range<u64>> {
        let (across, along, radius) = match self {
            Shape::Circle(radius) => (radius, radius, radius),
            Shape::Rectangle { across, along } => (across, along, across.hypot(along)),
        };
        let height = (along / EARTH_RADIUS_METERS).to_degrees().min(180.0);
        // A distance spans the most degrees of longitude on the parallel that is closest to a pole.
        let parallel = (center.latitude.abs() + height).min(LATITUDE.0).to_radians().cos();
        let chord = (across / EARTH_RADIUS_METERS / 2.0).min(std::f64::consts::FRAC_PI_2).sin();
        let width = 2.0 * (chord / parallel).min(1.0).asin().to_degrees();
        let spans = |bits| {
            [(LONGITUDE, center.longitude, width), (LATITUDE, center.latitude, height)].map(
                |(axis, degrees, margin)| {
                    let cell = axis.cell(degrees, bits);
                    let reaches = move |offset: i64| {
                        axis.start(cell + offset, bits) <= degrees + margin
                            && axis.start(cell + offset + 1, bits) >= degrees - margin
                    };
                    (cell, reaches)
                },
            )
        };
        // The size and order of the cells decide the order of an unsorted reply, so both start out as in Redis.
        let coarser = 1 + [66.0, 80.0].iter().filter(|limit| center.latitude.abs() > **limit).count() as u32;
        let finest = ((HALF_EQUATOR_METERS / radius.abs()).log2().ceil() as u32).saturating_sub(coarser).min(BITS);
        let fits = |bits: &u32| spans(*bits).iter().all(|(_, reaches)| !reaches(-2) && !reaches(2));
        let bits = (2..=finest).rev().find(fits).unwrap_or(1);
        let ([(column, reaches_column), (row, reaches_row)], mut ranges) = (spans(bits), vec![]);
        for (east, north) in [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)] {
            let hash = interleave((column + east).rem_euclid(1 << bits), (row + north).rem_euclid(1 << bits));
            let range = hash << (2 * (BITS - bits))..(hash + 1) << (2 * (BITS - bits));
            if (bits == 1 || reaches_column(east) && reaches_row(north)) && !ranges.contains(&range) {
                ranges.push(range);
            }
        }
        // A point on the eastern or northern limit lies beyond the last cell.
        ranges.push(1 << (2 * BITS)..1 << (2 * BITS + 2));
        ranges
    }
}

/// Its edges are straight in longitude and latitude.
pub struct Polygon(pub Vec<Point>);

impl Polygon {
    /// The direction of the sum of the vertices' unit vectors. Replies have the distances from it.
    pub fn center(&self) -> Point {
        let [x, y, z] = self.0.iter().fold([0.0; 3], |[x, y, z], vertex| {
            let (east, front) = vertex.longitude.to_radians().sin_cos();
            let (north, radius) = vertex.latitude.to_radians().sin_cos();
            [x + radius * front, y + radius * east, z + north]
        });
        Point { longitude: f64::atan2(y, x).to_degrees(), latitude: f64::atan2(z, x.hypot(y)).to_degrees() }
    }

    /// The center and the radius of a circle around all of it.
    pub fn bounds(&self) -> (Point, f64) {
        let span = |degrees: fn(&Point) -> f64| {
            let low = self.0.iter().map(degrees).fold(f64::MAX, f64::min);
            let high = self.0.iter().map(degrees).fold(f64::MIN, f64::max);
            (low.midpoint(high), (high - low) / 2.0)
        };
        let (longitude, across) = span(|vertex| vertex.longitude);
        let (latitude, along) = span(|vertex| vertex.latitude);
        (Point { longitude, latitude }, EARTH_RADIUS_METERS * across.hypot(along).to_radians())
    }

    /// Counts the edges that are east of the point.
    pub fn contains(&self, point: Point) -> bool {
        let crossed = self.0.iter().zip(self.0.iter().cycle().skip(1)).filter(|(from, to)| {
            let fraction = (point.latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < from.longitude + fraction * (to.longitude - from.longitude)
        });
        crossed.count() % 2 == 1
    }
}
