//! 52-bit geohashes, bit-identical to those of Redis, and great-circle distances.

/// The latitude limit of the Web Mercator projection, in degrees.
pub(super) const LATITUDE_MAX: f64 = 85.05112878;
pub(super) const LONGITUDE_MAX: f64 = 180.0;
/// Bits per coordinate.
pub(super) const STEPS: u32 = 26;
/// The Earth's radius as Redis defines it.
pub(super) const EARTH_METERS: f64 = 6_372_797.560856;

/// A longitude and a latitude, in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// Moves bit `n` to bit `2 * n`, for interleaving.
pub(super) fn spread(number: u32) -> u64 {
    let mut bits = u64::from(number);
    for (shift, mask) in [
        (16, 0x0000_FFFF_0000_FFFF),
        (8, 0x00FF_00FF_00FF_00FF),
        (4, 0x0F0F_0F0F_0F0F_0F0F),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ] {
        bits = (bits | bits << shift) & mask;
    }
    bits
}

/// Extracts the even bits: the inverse of the function above.
fn gather(bits: u64) -> u32 {
    let mut number = bits & 0x5555_5555_5555_5555;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0F0F_0F0F_0F0F_0F0F),
        (4, 0x00FF_00FF_00FF_00FF),
        (8, 0x0000_FFFF_0000_FFFF),
        (16, 0x0000_0000_FFFF_FFFF),
    ] {
        number = (number | number >> shift) & mask;
    }
    number as u32
}

/// Which of `1 << steps` equal intervals of `-max..max` contains `number`. As in Redis, `max`
/// itself falls into an extra interval.
pub(super) fn part(number: f64, max: f64, steps: u32) -> u32 {
    ((number + max) / (2.0 * max) * f64::from(1u32 << steps)) as u32
}

/// The bounds of one such interval.
pub(super) fn edges(part: u32, max: f64, steps: u32) -> (f64, f64) {
    let edge = |part: f64| -max + part / f64::from(1u32 << steps) * (2.0 * max);
    (edge(f64::from(part)), edge(f64::from(part) + 1.0))
}

fn hash_of(point: Point, latitude_max: f64) -> u64 {
    let latitude = part(point.latitude, latitude_max, STEPS);
    spread(latitude) | spread(part(point.longitude, LONGITUDE_MAX, STEPS)) << 1
}

/// Converts a score to a geohash. An out-of-range score, such as infinity, converts as on x86-64.
fn bits_of(score: f64) -> u64 {
    const HALF: f64 = (1u64 << 63) as f64;
    match score {
        _ if score < HALF => score as i64 as u64,
        _ if score < 2.0 * HALF => score as u64,
        _ => 0,
    }
}

impl Point {
    /// `None` if the coordinates are outside the range that Redis accepts.
    pub(super) fn new(longitude: f64, latitude: f64) -> Option<Point> {
        let fits = longitude.abs() <= LONGITUDE_MAX && latitude.abs() <= LATITUDE_MAX;
        fits.then_some(Point { longitude, latitude })
    }

    /// The sorted set score that encodes this point.
    pub(super) fn score(self) -> f64 {
        hash_of(self, LATITUDE_MAX) as f64
    }

    /// The centre of the cell that a score encodes.
    pub(super) fn of_score(score: f64) -> Point {
        let bits = bits_of(score);
        let centre = |part: u32, max: f64| {
            let (from, to) = edges(part, max, STEPS);
            ((from + to) / 2.0).clamp(-max, max)
        };
        let longitude = centre(gather(bits >> 1), LONGITUDE_MAX);
        Point { longitude, latitude: centre(gather(bits), LATITUDE_MAX) }
    }

    /// The standard 11-character geohash: 50 bits over the full latitude range, then a zero.
    pub(super) fn text(self) -> String {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = hash_of(self, 90.0);
        let digit = |at: u32| match at {
            10 => 0,
            at => (bits >> (52 - (at + 1) * 5)) as usize & 31,
        };
        (0..11).map(|at| char::from(DIGITS[digit(at)])).collect()
    }

    /// The great-circle distance in meters.
    pub(super) fn distance(self, other: Point) -> f64 {
        let v = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if v == 0.0 {
            return self.along_meridian(other);
        }
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let u = ((to - from) / 2.0).sin();
        let a = u * u + from.cos() * to.cos() * v * v;
        2.0 * EARTH_METERS * a.sqrt().asin()
    }

    pub(super) fn along_meridian(self, other: Point) -> f64 {
        EARTH_METERS * (other.latitude.to_radians() - self.latitude.to_radians()).abs()
    }
}
