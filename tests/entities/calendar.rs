//! Calendar timers: daylight saving time, short months, and an outage.

use crate::remote::serve_in;
use ringwork::entities::*;
use ringwork_test_support::wait::PATIENCE;
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Default, Serialize, Deserialize)]
struct Clock {
    set_ms: u64,
    /// For each call: its time, and the beats that it stands for.
    calls: Vec<(u64, u64)>,
}

#[ringwork::entity("clocks")]
impl Clock {
    fn set(&mut self, context: &mut Context, pattern: String, zone: String) {
        if !context.exists() {
            self.set_ms = context.now_ms();
        }
        context.set_cron("strike", &pattern, &zone, Self::later().strike());
    }

    /// The timer waits while this runs.
    async fn move_late(&mut self, context: &mut Context, zone: String) {
        tokio::time::sleep(Duration::from_millis(3100)).await;
        context.set_cron("strike", "0 0 1 1 *", &zone, Self::later().strike());
    }

    fn strike(&mut self, context: &mut Context) {
        self.calls.push((context.now_ms(), 1 + context.missed_beats()));
    }

    fn calls(&self) -> (u64, Vec<(u64, u64)>) {
        (self.set_ms, self.calls.clone())
    }
}

/// What setting the timer at this time does.
fn recorded(pattern: &str, zone: &str, now_ms: u64) -> String {
    let mut context = Context::for_test("a", now_ms);
    Clock::default().set(&mut context, pattern.into(), zone.into());
    context.recorded().concat()
}

/// The next times after a given one. All are in UTC, such as `2027-03-27T12:00`.
fn times<const N: usize>(pattern: &str, zone: &str, after: &str) -> [String; N] {
    let mut time = humantime::parse_rfc3339(&format!("{after}:00Z")).unwrap();
    [(); N].map(|()| {
        let line =
            recorded(pattern, zone, time.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() as u64);
        time += humantime::parse_duration(line.split(' ').nth(3).unwrap()).expect(&line);
        humantime::format_rfc3339(time).to_string()[..16].to_owned()
    })
}

#[test]
fn a_time_in_the_skipped_hour_fires_at_the_end_of_the_gap() {
    let found = times("30 2 * * *", "Europe/Berlin", "2027-03-26T12:00");
    assert_eq!(found, ["2027-03-27T01:30", "2027-03-28T01:00", "2027-03-29T00:30"]);

    // The rules of a distant year are computed, and in the south the gap is in October.
    let found = times("30 2 * * *", "Australia/Sydney", "2061-09-30T00:00");
    assert_eq!(found, ["2061-09-30T16:30", "2061-10-01T16:00", "2061-10-02T15:30"]);
}

#[test]
fn a_time_in_the_doubled_hour_fires_once() {
    let found = times("30 2,14 * * *", "Europe/Berlin", "2027-10-30T20:00");
    assert_eq!(found, ["2027-10-31T00:30", "2027-10-31T13:30", "2027-11-01T01:30"]);
    assert_eq!(times("30 2 * * *", "Europe/Berlin", "2027-10-31T01:10"), ["2027-11-01T01:30"]);
}

#[test]
fn timers_follow_the_rules_that_changed_in_2026() {
    assert_eq!(times("0 6 * * *", "America/Edmonton", "2027-01-15T00:00"), ["2027-01-15T12:00"]);
    assert_eq!(times("0 6 * * *", "Africa/Casablanca", "2027-01-15T00:00"), ["2027-01-15T06:00"]);
}

#[test]
fn an_hourly_timer_fires_in_each_real_hour() {
    for day in ["2027-03-28", "2027-10-31"] {
        let found = times::<3>("30 * * * *", "Europe/Berlin", &format!("{day}T00:00"));
        assert_eq!(found, ["00", "01", "02"].map(|hour| format!("{day}T{hour}:30")));
    }
}

#[test]
fn the_31st_is_left_out_of_short_months_and_the_last_day_is_not() {
    assert_eq!(times("0 0 31 * *", "UTC", "2027-01-31T00:00"), ["2027-03-31T00:00", "2027-05-31T00:00"]);
    assert_eq!(times("0 0 L * *", "UTC", "2028-01-31T00:00"), ["2028-02-29T00:00", "2028-03-31T00:00"]);
    assert_eq!(times(" 0  9 * * mon-fri\n", "asia/kolkata", "2027-01-08T12:00"), ["2027-01-11T03:30"]);
}

#[test]
fn a_wrong_schedule_fails_the_call() {
    for (pattern, zone, cause) in [
        ("0 0 30 2 *", "UTC", "matches no day"),
        ("daily", "UTC", "write five fields"),
        ("0 0 0 * * * 2030", "UTC", "write five fields"),
        (&"0,".repeat(200), "UTC", "up to 255 bytes"),
        ("@daily", "Berlin", "no time zone"),
    ] {
        let line = recorded(pattern, zone, 1_800_000_000_000);
        assert!(line.starts_with("fail: ") && line.contains(cause), "{line}");
    }
}

#[actix_rt::test]
async fn the_beats_of_an_outage_are_counted_in_one_call() {
    let directory = tempfile::tempdir().unwrap();
    let node = serve_in(directory.path(), Modules::default().entity::<Clock>()).await;
    let set = async |clocks: &Entities<Clock>| {
        clocks.at("a").set("* * * * * *".into(), "Asia/Tokyo".into()).within(PATIENCE).await.unwrap()
    };
    set(&Entities::of(node.node()).unwrap()).await;
    node.stop().await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;

    // Setting the same schedule again must not drop the beats that are overdue.
    let node = serve_in(directory.path(), Modules::default().entity::<Clock>()).await;
    let clocks = Entities::<Clock>::of(node.node()).unwrap();
    for _ in 0..600 {
        set(&clocks).await;
        let (set_ms, calls) = clocks.at("a").calls().within(PATIENCE).await.unwrap();
        if let [earlier @ .., (last_ms, _)] = &calls[..]
            && earlier.iter().any(|(_, beats)| *beats >= 3)
        {
            assert_eq!(calls.iter().map(|(_, beats)| beats).sum::<u64>(), last_ms / 1000 - set_ms / 1000);
            return node.stop().await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("no call has stood for the outage");
}

#[actix_rt::test]
async fn overdue_beats_fire_although_the_zone_changes() {
    let directory = tempfile::tempdir().unwrap();
    let node = serve_in(directory.path(), Modules::default().entity::<Clock>()).await;
    let clocks = Entities::<Clock>::of(node.node()).unwrap();
    clocks.at("a").set("* * * * * *".into(), "Asia/Tokyo".into()).within(PATIENCE).await.unwrap();
    clocks.at("a").move_late("Europe/Berlin".into()).within(PATIENCE).await.unwrap();

    for _ in 0..600 {
        let (_, calls) = clocks.at("a").calls().within(PATIENCE).await.unwrap();
        if calls.last().is_some_and(|(_, beats)| *beats >= 3) {
            return node.stop().await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the beats of three seconds have vanished");
}
