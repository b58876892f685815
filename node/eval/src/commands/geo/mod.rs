//! Geospatial commands. A location is a sorted set member whose score is a 52-bit geohash.

mod cells;
mod hash;
mod search;

pub(crate) use search::{Form, search};

use super::shared::args::{CommandResult, Stop};
use super::shared::collection;
use super::zsets;
use crate::commands::shared::args::no_handler;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use hash::Point;

/// Executes a geo command.
pub(crate) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let args = &command.args[..];
    match command.spec.id {
        Id::GeoAdd => geoadd(txn, args),
        Id::GeoPos => geopos(txn, args),
        Id::GeoHash => geohash(txn, args),
        Id::GeoDist => geodist(txn, args),
        Id::GeoSearch => search(txn, args, Form::SEARCH),
        Id::GeoSearchStore => search(txn, args, Form::SEARCH_STORE),
        Id::GeoRadius => search(txn, args, Form::AROUND),
        Id::GeoRadiusRo => search(txn, args, Form::AROUND_RO),
        Id::GeoRadiusByMember => search(txn, args, Form::AROUND_MEMBER),
        Id::GeoRadiusByMemberRo => search(txn, args, Form::AROUND_MEMBER_RO),
        _ => Err(no_handler(command)),
    }
}

/// Meters in a unit.
fn unit(word: &[u8]) -> Result<f64, Stop> {
    let named = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    match () {
        () if named("m") => Ok(1.0),
        () if named("km") => Ok(1000.0),
        () if named("ft") => Ok(0.3048),
        () if named("mi") => Ok(1609.34),
        () => {
            Err(Stop::error("ERR unsupported unit provided. please use M, KM, FT, MI".to_owned()))
        }
    }
}

fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Stop> {
    let (longitude, latitude) = (zsets::float(longitude)?, zsets::float(latitude)?);
    Point::new(longitude, latitude).ok_or_else(|| {
        let line = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        Stop::error(line)
    })
}

/// A distance as Redis prints it: with four digits, rounded in binary.
fn distance_text(meters: f64, unit: f64) -> Reply {
    let digits = (meters / unit * 10_000.0).round_ties_even() as u64;
    Reply::bulk(format!("{}.{:04}", digits / 10_000, digits % 10_000))
}

pub(crate) fn geoadd(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    zsets::add_scored(txn, args, 3, |triple| Ok(point(&triple[0], &triple[1])?.score()))
}

/// Builds an array with one reply for each named member, whether or not it exists.
fn each(
    txn: &mut Txn<'_>,
    args: &[Bytes],
    absent: &Reply,
    render: impl Fn(Point) -> Reply,
) -> CommandResult {
    let key = collection::load(txn, &args[1], Type::SortedSet)?;
    collection::array(args[2..].iter().map(|member| {
        let score = txn.score(&key, member)?;
        Ok(score.map_or_else(|| absent.clone(), |score| render(Point::of_score(score))))
    }))
}

pub(crate) fn geopos(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    each(txn, args, &Reply::NullArray, coordinates)
}

fn coordinates(point: Point) -> Reply {
    Reply::Array(vec![Reply::Double(point.longitude), Reply::Double(point.latitude)])
}

pub(crate) fn geohash(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    each(txn, args, &Reply::Null, |point| Reply::bulk(point.text()))
}

pub(crate) fn geodist(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let unit = match args.len() {
        4 => 1.0,
        5 => unit(&args[4])?,
        _ => return Err(Stop::syntax()),
    };
    let key = collection::load(txn, &args[1], Type::SortedSet)?;
    let (from, to) = (txn.score(&key, &args[2])?, txn.score(&key, &args[3])?);
    Ok(match from.zip(to) {
        None => Reply::Null,
        Some((from, to)) => {
            distance_text(Point::of_score(from).distance(Point::of_score(to)), unit)
        }
    })
}
