//! A time-series store that implements `Vnode` itself: it has its own rows, expires old points, and sums at the vnodes.
//! `docs/vnodes.md` explains each part.

use actix_web::web::{Data, Json, Path, Query, ServiceConfig};
use ringwork::prelude::*;
use ringwork::vnode::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

/// The most points that one command visits, because its vnode does nothing else meanwhile.
const POINTS_MAX: usize = 1000;
const EXPIRE_EVERY: Duration = Duration::from_secs(5);
const DAY_MS: u64 = 86_400_000;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(crate) series: String,
    pub(crate) at_ms: u64,
    pub(crate) value: i64,
}

impl Wire for Point {}

impl Item for Point {
    fn routing_key(&self) -> &[u8] {
        self.series.as_bytes()
    }

    fn key(&self) -> Vec<u8> {
        row_key(&self.series, self.at_ms)
    }

    fn join(self, other: Self) -> Self {
        Self { value: self.value.max(other.value), ..self }
    }
}

fn row_key(series: &str, at_ms: u64) -> Vec<u8> {
    (series.to_owned(), at_ms).ordered()
}

fn point_of(mut key: &[u8], row: &[u8]) -> Result<Point, ItemsError> {
    let bad_key = || ItemsError::Unreadable(WireError::Body("its key is no series and time".to_owned()));
    let (series, at_ms) = Ordered::take(&mut key).ok_or_else(bad_key)?;
    Ok(Point { series, at_ms, value: from_stored(row).map_err(ItemsError::Unreadable)? })
}

fn scan_points(rows: &dyn Read, range: &KeyRange, visit: VisitItem<'_, Point>) -> Result<(), ItemsError> {
    let mut result = Ok(());
    rows.scan(range, Direction::Ascending, &mut |key, row| {
        point_of(key, row).map(&mut *visit).unwrap_or_else(|error| {
            result = Err(error);
            Flow::Break(())
        })
    })?;
    result
}

fn first_points(rows: &dyn Read, range: &KeyRange) -> Result<Vec<Point>, ItemsError> {
    let mut points = Vec::new();
    scan_points(rows, range, &mut |point| {
        points.push(point);
        if points.len() < POINTS_MAX { Flow::Continue(()) } else { Flow::Break(()) }
    })?;
    Ok(points)
}

fn keys_after(key: Option<&[u8]>) -> KeyRange {
    KeyRange {
        start: key.map_or(Bound::Unbounded, |key| Bound::Excluded(key.to_vec().into())),
        ..KeyRange::all()
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Ask {
    /// The first points of a series from this time on.
    Points { series: String, from_ms: u64 },
    /// Removes old points among the rows after this key. The vnode sends it to itself.
    Expire(Option<Vec<u8>>),
}

impl Wire for Ask {}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Points(pub(crate) Vec<Point>);

impl Wire for Points {}

/// The section `[module.series]` of the settings.
#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Retention {
    /// Without it, points are kept for ever.
    keep_days: Option<u64>,
}

/// One partition on one node.
pub(crate) struct Series {
    rows: Keyspace,
    keep_ms: u64,
    /// Earlier points have expired.
    oldest_ms: u64,
}

impl Series {
    fn expire(&mut self, after: Option<Vec<u8>>, turn: &mut Turn<Self>) -> Result<(), ItemsError> {
        let points = first_points(&self.rows, &keys_after(after.as_deref()))?;
        self.oldest_ms = self.oldest_ms.max(turn.confirmed_ms().saturating_sub(self.keep_ms));

        for point in points.iter().filter(|point| point.at_ms < self.oldest_ms) {
            self.rows.remove(point.key());
            self.rows.changed(Some(point), None);
        }

        // The next turn goes on after the last point, or begins again.
        let last = points.last().filter(|_| points.len() == POINTS_MAX).map(Item::key);
        turn.later(EXPIRE_EVERY, Ask::Expire(last));
        Ok(())
    }
}

impl Vnode for Series {
    const SERVICE: &'static str = "series";
    type Config = Retention;
    type Command = Ask;
    type Reply = Points;
    type Item = Point;
    type Question = Since;
    type Error = ItemsError;

    fn init(_: Partition, retention: &Retention, rows: Keyspace) -> Result<Self, ItemsError> {
        let keep_ms = retention.keep_days.map_or(u64::MAX, |days| days.saturating_mul(DAY_MS));
        Ok(Self { rows, keep_ms, oldest_ms: 0 })
    }

    fn starts_early(retention: &Retention) -> bool {
        retention.keep_days.is_some()
    }

    fn started(&mut self, turn: &mut Turn<Self>) -> Result<(), ItemsError> {
        if self.keep_ms < u64::MAX { self.expire(None, turn) } else { Ok(()) }
    }

    fn handle_command(&mut self, ask: Ask, turn: &mut Turn<Self>) -> Result<Outcome<Self>, ItemsError> {
        match ask {
            Ask::Points { series, from_ms } => {
                let start = Bound::Included(row_key(&series, from_ms).into());
                let range = KeyRange { start, ..KeyRange::prefix(&series.ordered()) };
                Ok(Outcome::Reply(Points(first_points(&self.rows, &range)?)))
            }
            Ask::Expire(after) => self.expire(after, turn).map(|()| Outcome::Nothing),
        }
    }

    fn merge(&mut self, point: Point) -> Result<Merged, ItemsError> {
        // Otherwise a replica that has not expired the point yet would bring it back.
        if point.at_ms < self.oldest_ms {
            return Ok(Merged::Absorbed);
        }

        let key = point.key();
        let before = self.rows.get(&key)?.map(|row| point_of(&key, &row)).transpose()?;
        let after = before.clone().into_iter().fold(point, Point::join);
        if before.as_ref() == Some(&after) {
            return Ok(Merged::Unchanged);
        }

        self.rows.put(key, stored(&after.value).map_err(ItemsError::Unwritable)?);
        self.rows.changed(before.as_ref(), Some(&after));
        Ok(Merged::Changed)
    }

    fn fold(rows: &Snapshot, range: &KeyRange, visit: VisitItem<'_, Point>) -> Result<(), ItemsError> {
        scan_points(rows, range, visit)
    }

    fn is_empty(&self) -> Result<bool, ItemsError> {
        Ok(first_points(&self.rows, &KeyRange::all())?.is_empty())
    }

    fn delete(&mut self) -> Result<(), ItemsError> {
        let mut keys = Vec::new();
        self.rows.scan(&KeyRange::all(), Direction::Ascending, &mut |key, _| {
            keys.push(key.to_vec());
            Flow::Continue(())
        })?;

        self.rows.changed_within(&KeyRange::all());
        keys.into_iter().for_each(|key| self.rows.remove(key));
        Ok(())
    }

    fn resolve(_: &Ask, replies: &[Points]) -> Option<Resolution<Self>> {
        let mut by_time = BTreeMap::new();
        for point in replies.iter().flat_map(|reply| reply.0.iter().cloned()) {
            let joined = by_time.remove(&point.at_ms).into_iter().fold(point, Point::join);
            by_time.insert(joined.at_ms, joined);
        }
        let points = Vec::from_iter(by_time.into_values().take(POINTS_MAX));

        let mut repairs = Vec::new();
        for (replica, Points(own)) in replies.iter().enumerate() {
            let lacking = points.iter().filter(|point| !own.contains(point));
            repairs.extend(lacking.map(|point| (replica, point.clone())));
        }
        Some(Resolution { reply: Points(points), repairs })
    }
}

/// Asks for the points of all series from this time on.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Since {
    pub(crate) from_ms: u64,
}

impl Wire for Since {}

/// The row of one point, or the sum of such rows.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Total {
    key: Vec<u8>,
    pub(crate) count: u64,
    pub(crate) sum: i128,
}

impl Wire for Total {}

impl Row for Total {
    const SUM: Option<fn(&mut Self, Self)> = Some(|total, other| {
        total.count += other.count;
        total.sum += other.sum;
    });

    fn key(&self) -> &[u8] {
        &self.key
    }
}

impl Question<Series> for Since {
    type Row = Total;

    fn cover(
        &self,
        rows: &Snapshot,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(Seen<'_, Total>) -> Flow,
    ) -> Result<(), ItemsError> {
        scan_points(rows, &keys_after(after), &mut |point| {
            let key = point.key();
            if point.at_ms < self.from_ms {
                return visit(Seen::Nothing { key: &key });
            }
            let row = Total { key, count: 1, sum: point.value.into() };
            visit(Seen::Row { routing_key: point.routing_key(), row })
        })
    }
}

type Calls = Data<Service<Series>>;

fn checked(series: String) -> Result<String, Problem> {
    let wrong = || Problem::bad_request("bad-series", "the name of a series has 1 to 100 bytes");
    (1..=100).contains(&series.len()).then_some(series).ok_or_else(wrong)
}

async fn add(calls: Calls, path: Path<(String, u64)>, Json(value): Json<i64>) -> Result<Json<()>, Problem> {
    let (series, at_ms) = path.into_inner();
    let point = Point { series: checked(series.clone())?, at_ms, value };
    let written = calls.key(series.as_bytes()).merge(point).await?;
    Problem::unless_done(&written, "Send it again").map(Json)
}

async fn show(calls: Calls, series: Path<String>, since: Query<Since>) -> Result<Json<Points>, Problem> {
    let ask = Ask::Points { series: checked(series.clone())?, from_ms: since.from_ms };
    let read = calls.key(series.as_bytes()).read(ask).await??;
    Ok(Json(read.reply))
}

async fn total(calls: Calls, since: Query<Since>) -> Result<Json<(u64, i128)>, Problem> {
    let total = calls.coverage(since.into_inner()).within(Duration::from_secs(30)).sum().await?;
    Ok(Json(total.map_or((0, 0), |total| (total.count, total.sum))))
}

fn routes(app: &mut ServiceConfig) {
    app.route("/series", web::get().to(total));
    app.route("/series/{series}", web::get().to(show));
    app.route("/series/{series}/{at_ms}", web::put().to(add));
}

fn main() -> std::process::ExitCode {
    let module = |retention: Retention| Module::new::<Series>(retention).routes_to::<Series>(routes);
    ringwork::program::run(Modules::default().configured("series", module))
}

#[test]
fn series_are_lawful() {
    use ringwork::testing::{Draw, check_laws, check_listing_laws};

    // Few series and few times, so that points with the same key occur.
    let point = |draw: &mut Draw| Point {
        series: draw.below(3).to_string(),
        at_ms: draw.below(4),
        value: draw.below(5).cast_signed(),
    };
    check_laws::<Series>(&Retention::default(), point);
    check_listing_laws::<Series>(&Retention::default(), point, |draw| Since { from_ms: draw.below(4) });
}

#[test]
fn old_points_expire() {
    let mut vnode = ringwork::testing::TestHarness::<Series>::new(Retention { keep_days: Some(1) }, 1);
    let point = Point { series: "cpu".to_owned(), at_ms: vnode.place().now_ms, value: 7 };
    vnode.start();
    assert_eq!(vnode.merge(point.clone()), Merged::Changed);

    vnode.pass(2 * DAY_MS);
    assert_eq!((vnode.fold(), vnode.merge(point)), (Vec::new(), Merged::Absorbed));
}
