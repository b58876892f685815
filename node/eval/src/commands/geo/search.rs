//! Searches within a circle or a box: the GEOSEARCH and GEORADIUS families.
//!
//! Arguments are parsed in the same order as in Redis, so a command with several mistakes returns
//! the same error.

mod steps;

use super::cells::Shape;
use super::hash::Point;
use super::{coordinates, distance_text, point, unit};
use crate::commands::shared::args::{CommandResult, Stop, integer, is, write_too_large};
use crate::commands::shared::collection::{self, Budget};
use crate::commands::shared::stepwise;
use crate::commands::zsets;
use crate::txn::order::Entry;
use crate::txn::plan::READS_PER_WRITE;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::order::Span;
use flotilla_model::types::sorted_set::ordered_score;
use flotilla_protocol::resp::Reply;

/// The minimum surplus over COUNT that accumulates before the matches are sorted and truncated
/// again.
const SPARE: usize = 1024;

/// How a command specifies the centre of the search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CentreIn {
    /// By an option, like the shape.
    Option,
    /// By coordinates and a radius before the options.
    Point,
    /// By a member name before the options.
    Member,
}

/// The syntax of one of the search commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Form {
    centre: CentreIn,
    /// Whether the command can store its result.
    stores: bool,
}

impl Form {
    /// GEOSEARCH.
    pub(crate) const SEARCH: Form = Form { centre: CentreIn::Option, stores: false };
    /// GEOSEARCHSTORE.
    pub(crate) const SEARCH_STORE: Form = Form { stores: true, ..Form::SEARCH };
    /// GEORADIUS_RO.
    pub(crate) const AROUND_RO: Form = Form { centre: CentreIn::Point, stores: false };
    /// GEORADIUS.
    pub(crate) const AROUND: Form = Form { stores: true, ..Form::AROUND_RO };
    /// GEORADIUSBYMEMBER_RO.
    pub(crate) const AROUND_MEMBER_RO: Form = Form { centre: CentreIn::Member, stores: false };
    /// GEORADIUSBYMEMBER.
    pub(crate) const AROUND_MEMBER: Form = Form { stores: true, ..Form::AROUND_MEMBER_RO };

    fn searches(self) -> bool {
        self.centre == CentreIn::Option
    }
}

/// The parsed arguments of a search.
#[derive(Debug, Clone, Default)]
struct Query {
    /// `None` if the centre is a member of a key that does not exist.
    centre: Option<Point>,
    by_place: bool,
    by_member: bool,
    shape: Option<Shape>,
    /// Meters in the unit of the shape.
    unit: f64,
    count: Option<usize>,
    any: bool,
    /// True for nearest first, false for farthest first, `None` for unsorted.
    nearest: Option<bool>,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    /// The destination key, if the result is stored.
    target: Option<Bytes>,
    store_distance: bool,
}

/// A member that was found.
#[derive(Debug)]
struct Found {
    entry: Entry,
    meters: f64,
}

fn error(line: &str) -> Stop {
    Stop::error(line.to_owned())
}

fn meters(word: &[u8], what: &str) -> Result<f64, Stop> {
    zsets::float(word).map_err(|_| error(&format!("ERR need numeric {what}")))
}

fn circle(radius: &[u8], of: &[u8]) -> Result<(Shape, f64), Stop> {
    let radius = meters(radius, "radius")?;
    if radius < 0.0 {
        return Err(error("ERR radius cannot be negative"));
    }
    let unit = unit(of)?;
    Ok((Shape::Circle { radius: radius * unit }, unit))
}

fn rectangle(width: &[u8], height: &[u8], of: &[u8]) -> Result<(Shape, f64), Stop> {
    let (width, height) = (meters(width, "width")?, meters(height, "height")?);
    if width < 0.0 || height < 0.0 {
        return Err(error("ERR height or width cannot be negative"));
    }
    let unit = unit(of)?;
    Ok((Shape::Box { width: width * unit, height: height * unit }, unit))
}

fn of_member(txn: &Txn<'_>, key: &Key, member: &[u8]) -> Result<Point, Stop> {
    let score = txn.score(key, member)?;
    let score = score.ok_or_else(|| error("ERR could not decode requested zset member"))?;
    Ok(Point::of_score(score))
}

impl Query {
    fn parse(txn: &Txn<'_>, key: &Key, args: &[Bytes], form: Form) -> Result<Query, Stop> {
        let mut query = Query { unit: 1.0, ..Query::default() };
        let mut options = match (form.centre, args) {
            (CentreIn::Point, [_, _, longitude, latitude, radius, unit, options @ ..]) => {
                query.centre = Some(point(longitude, latitude)?);
                query.is_within(circle(radius, unit)?);
                options
            }
            (CentreIn::Member, [_, _, member, radius, unit, options @ ..]) => {
                // Redis does not validate these arguments if the key does not exist.
                if key.ty.is_some() {
                    query.centre = Some(of_member(txn, key, member)?);
                    query.is_within(circle(radius, unit)?);
                }
                options
            }
            (CentreIn::Option, [_, target, _, options @ ..]) if form.stores => {
                query.target = Some(target.clone());
                options
            }
            (CentreIn::Option, [_, _, options @ ..]) => options,
            _ => return Err(Stop::syntax()),
        };
        while let [word, rest @ ..] = options {
            options = match query.flag(word, form) {
                true => rest,
                false if form.searches() => query.search_option(txn, key, word, rest)?,
                false => query.radius_option(word, rest, form)?,
            };
        }
        // Errors quote the command name as the client wrote it.
        query.check(form, &String::from_utf8_lossy(&args[0]))?;
        Ok(query)
    }

    fn is_within(&mut self, (shape, unit): (Shape, f64)) {
        (self.shape, self.unit) = (Some(shape), unit);
    }

    /// Parses an option without arguments. Returns whether `word` is one.
    fn flag(&mut self, word: &[u8], form: Form) -> bool {
        match () {
            () if is(word, "WITHDIST") => self.with_distance = true,
            () if is(word, "WITHHASH") => self.with_hash = true,
            () if is(word, "WITHCOORD") => self.with_coordinates = true,
            () if is(word, "ANY") => self.any = true,
            () if is(word, "ASC") => self.nearest = Some(true),
            () if is(word, "DESC") => self.nearest = Some(false),
            () if form == Form::SEARCH_STORE && is(word, "STOREDIST") => {
                self.store_distance = true;
            }
            () => return false,
        }
        true
    }

    /// Parses COUNT or an option specific to GEORADIUS. Returns the remaining arguments.
    fn radius_option<'a>(
        &mut self,
        word: &[u8],
        rest: &'a [Bytes],
        form: Form,
    ) -> Result<&'a [Bytes], Stop> {
        match rest {
            [count, rest @ ..] if is(word, "COUNT") => {
                let count = usize::try_from(integer(count)?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or_else(|| error("ERR COUNT must be > 0"))?);
                Ok(rest)
            }
            [target, rest @ ..] if form.stores && !form.searches() => {
                self.store_distance = is(word, "STOREDIST");
                if !self.store_distance && !is(word, "STORE") {
                    return Err(Stop::syntax());
                }
                self.target = Some(target.clone());
                Ok(rest)
            }
            _ => Err(Stop::syntax()),
        }
    }

    /// Parses an option of GEOSEARCH and GEOSEARCHSTORE. Returns the remaining arguments.
    fn search_option<'a>(
        &mut self,
        txn: &Txn<'_>,
        key: &Key,
        word: &[u8],
        rest: &'a [Bytes],
    ) -> Result<&'a [Bytes], Stop> {
        match rest {
            [member, rest @ ..] if !self.by_place && is(word, "FROMMEMBER") => {
                if key.ty.is_some() {
                    self.centre = Some(of_member(txn, key, member)?);
                }
                self.by_member = true;
                Ok(rest)
            }
            [longitude, latitude, rest @ ..] if !self.by_member && is(word, "FROMLONLAT") => {
                self.centre = Some(point(longitude, latitude)?);
                self.by_place = true;
                Ok(rest)
            }
            [radius, unit, rest @ ..]
                if !matches!(self.shape, Some(Shape::Box { .. })) && is(word, "BYRADIUS") =>
            {
                self.is_within(circle(radius, unit)?);
                Ok(rest)
            }
            [width, height, unit, rest @ ..]
                if !matches!(self.shape, Some(Shape::Circle { .. })) && is(word, "BYBOX") =>
            {
                self.is_within(rectangle(width, height, unit)?);
                Ok(rest)
            }
            rest => self.radius_option(word, rest, Form::SEARCH),
        }
    }

    fn check(&mut self, form: Form, name: &str) -> Result<(), Stop> {
        let shows = self.with_distance || self.with_hash || self.with_coordinates;
        if self.target.is_some() && shows {
            let what = if form.searches() { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(error(&format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        if form.searches() {
            let one_of = |what| format!("ERR exactly one of {what} can be specified for {name}");
            if !self.by_member && !self.by_place {
                return Err(error(&one_of("FROMMEMBER or FROMLONLAT")));
            }
            if self.shape.is_none() {
                return Err(error(&one_of("BYRADIUS and BYBOX")));
            }
        }
        if self.any && self.count.is_none() {
            return Err(error("ERR the ANY argument requires COUNT argument"));
        }
        // COUNT without ANY returns the nearest members by default.
        if self.count.is_some() && !self.any {
            self.nearest = self.nearest.or(Some(true));
        }
        Ok(())
    }

    /// The parts of the order index that contain all matches.
    fn spans(&self) -> Vec<Span> {
        let (Some(centre), Some(shape)) = (self.centre, self.shape) else { return Vec::new() };
        let at = |score| Bytes::copy_from_slice(&ordered_score(score));
        let cells = shape.scores(centre).into_iter();
        cells.map(|(start, end)| Span { start: at(start), end: Some(at(end)) }).collect()
    }

    fn matching(&self, entry: Entry) -> Option<Found> {
        let meters = self.shape?.distance(self.centre?, Point::of_score(entry.score))?;
        Some(Found { entry, meters })
    }

    fn stored_score(&self, found: &Found) -> f64 {
        if self.store_distance { found.meters / self.unit } else { found.entry.score }
    }

    /// The matches. A store that may proceed in steps also fails if it has to read too much.
    fn found(&self, txn: &Txn<'_>, key: &Key, budget: Budget) -> Result<Vec<Found>, Stop> {
        let limits = self.target.as_ref().and_then(|_| txn.step_limits());
        let reads_max = limits.map_or(usize::MAX, |it| it.inline_elements * READS_PER_WRITE);
        let most = self.count.unwrap_or(usize::MAX);
        let (mut found, mut left) = (Vec::new(), budget);
        let cells = self.spans().into_iter().flat_map(|span| txn.in_order(key, &span, false));
        for (read, entry) in cells.enumerate() {
            if read == reads_max {
                return Err(write_too_large());
            }
            let Some(next) = self.matching(entry?) else { continue };
            next.take_from(&mut left)?;
            found.push(next);
            if self.any && found.len() == most {
                break;
            }
            if found.len() > most.saturating_add(most.max(SPARE)) {
                self.sort(&mut found);
                left = budget;
                found.iter().try_for_each(|kept| kept.take_from(&mut left))?;
            }
        }
        self.sort(&mut found);
        Ok(found)
    }

    /// Sorts the matches by distance (a stable sort) and truncates them to COUNT.
    fn sort(&self, found: &mut Vec<Found>) {
        match self.nearest {
            Some(true) => found.sort_by(|a, b| a.meters.total_cmp(&b.meters)),
            Some(false) => found.sort_by(|a, b| b.meters.total_cmp(&a.meters)),
            None => {}
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
    }

    fn render(&self, found: &Found) -> Reply {
        let member = Reply::Bulk(found.entry.member());
        if !(self.with_distance || self.with_hash || self.with_coordinates) {
            return member;
        }
        let distance = self.with_distance.then(|| distance_text(found.meters, self.unit));
        let hash = self.with_hash.then_some(Reply::Int(found.entry.score as i64));
        let point = self.with_coordinates.then(|| coordinates(Point::of_score(found.entry.score)));
        Reply::Array([Some(member), distance, hash, point].into_iter().flatten().collect())
    }
}

impl Found {
    fn take_from(&self, budget: &mut Budget) -> Result<(), Stop> {
        budget.take(self.entry.place.len() + 4 * size_of::<Reply>())
    }
}

/// All forms of search.
pub(crate) fn search(txn: &mut Txn<'_>, args: &[Bytes], form: Form) -> CommandResult {
    let source = if form == Form::SEARCH_STORE { &args[2] } else { &args[1] };
    let source = collection::load(txn, source, Type::SortedSet)?;
    let query = Query::parse(txn, &source, args, form)?;
    let Some(target) = &query.target else {
        let found = query.found(txn, &source, Budget::reply())?;
        return collection::array(found.iter().map(|found| Ok(query.render(found))));
    };
    let target = txn.load(target)?;
    let found = match query.found(txn, &source, Budget::inline(txn, &target)) {
        Err(Stop::Reply(_)) if txn.takes_steps() => {
            let recipe = steps::recipe(query);
            return stepwise::store(txn, (target, Type::SortedSet), &[source], recipe);
        }
        found => found?,
    };
    let members = found.iter().map(|it| (it.entry.member(), query.stored_score(it))).collect();
    zsets::store(txn, target, members)
}
