//! Points and circles on the Earth.

use crate::arguments::{keyword, parse_number, parse_weight};
use crate::entries::{decode_number, encode_number};

/// The value that the `GEO*` commands use.
const EARTH_RADIUS_M: f64 = 6_372_797.560856;
/// Covers rounding at the edge of a circle.
const MARGIN_DEGREES: f64 = 1e-6;

#[derive(Clone, Copy)]
pub struct Point {
    longitude: f64,
    latitude: f64,
}

impl Point {
    fn new(longitude: &[u8], latitude: &[u8]) -> Option<Point> {
        Point::at(parse_number(longitude)?, parse_number(latitude)?)
    }

    pub fn at(longitude: f64, latitude: f64) -> Option<Point> {
        (longitude.abs() <= 180.0 && latitude.abs() <= 90.0).then_some(Point { longitude, latitude })
    }

    pub fn meters_to(self, other: Point) -> f64 {
        self.radians_to(other) * EARTH_RADIUS_M
    }

    fn radians_to(self, other: Point) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let scale = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(self.latitude - other.latitude) + scale * haversine(self.longitude - other.longitude);
        2.0 * sum.sqrt().min(1.0).asin()
    }

    pub fn parse(text: &[u8]) -> Option<Point> {
        let text = text.trim_ascii();
        let separator = memchr::memchr(b',', text).or(memchr::memchr(b' ', text))?;
        Point::new(&text[..separator], &text[separator + 1..])
    }

    /// Ordered by latitude.
    pub fn encode(self) -> Vec<u8> {
        [encode_number(self.latitude), encode_number(self.longitude)].concat()
    }
}

pub struct Circle {
    center: Point,
    radians: f64,
}

impl Circle {
    pub fn parse([longitude, latitude, radius, unit]: [&[u8]; 4]) -> Option<Circle> {
        let meters = match &*keyword(unit) {
            "M" => 1.0,
            "KM" => 1000.0,
            "MI" => 1609.34,
            "FT" => 0.3048,
            _ => return None,
        };
        let radians = parse_weight(radius)? * meters / EARTH_RADIUS_M;
        Some(Circle { center: Point::new(longitude, latitude)?, radians })
    }

    pub fn latitudes(&self) -> [f64; 2] {
        let degrees = self.radians.to_degrees() + MARGIN_DEGREES;
        [self.center.latitude - degrees, self.center.latitude + degrees]
    }

    pub fn contains(&self, encoded: &[u8]) -> bool {
        let point = Point { latitude: decode_number(encoded), longitude: decode_number(&encoded[size_of::<f64>()..]) };
        point.radians_to(self.center) <= self.radians
    }
}
