//! Cron expressions from other schedulers.

use crate::kit::assert_refused;
use quorate::recipes::Schedule;
use quorate::testing::Group;
use serde_json::json;
use std::time::UNIX_EPOCH;

#[test]
fn spellings_of_other_schedulers_are_translated() {
    for (typed, stored) in [
        ("0 0 0/8 * * ?", "0 0 */8 * * * (UTC)"),
        ("5/15 * * * *", "5-59/15 * * * * (UTC)"),
        ("/15 * * * *", "*/15 * * * * (UTC)"),
        ("0 0 8 ? * SUN *", "0 0 8 * * sun (UTC)"),
        ("0 0 12 1/1 * ? *", "0 0 12 1-31/1 * * (UTC)"),
        ("0 15 10 ? * FRI#3 *", "0 15 10 * * fri#3 (UTC)"),
        ("0 0 0 ? * L", "0 0 0 * * sat (UTC)"),
        ("0 22-2 * NOV-FEB FRI-MON", "0 22,23,0,1,2 * nov,dec,jan,feb fri,sat,sun,mon (UTC)"),
        ("50-10/10 0 * * 7-1", "50,0,10 0 * * sun,mon (UTC)"),
        ("@every 1h30m", "every 5400s"),
        ("CRON_TZ=Asia/Tokyo 0 6 * * 1-5", "0 6 * * 1-5 (Asia/Tokyo)"),
        (" TZ=Asia/Tokyo\u{a0}@daily\r\n", "@daily (Asia/Tokyo)"),
        ("0 0 9 * * MON-FRI", "0 0 9 * * mon-fri (UTC)"),
        ("0 0 9 * * 0", "0 0 9 * * 0 (UTC)"),
        ("0 0 9 13 * +FRI", "0 0 9 13 * +fri (UTC)"),
        ("0 9 1-31/2 * mon", "0 9 1-31/2 * mon (UTC)"),
        ("*/60 */24 1,15 * 1", "*/60 */24 1,15 * 1 (UTC)"),
    ] {
        let schedule = Schedule::cron(typed, "UTC").unwrap();
        assert_eq!(schedule.to_string(), stored);
    }
}

#[test]
fn an_ambiguous_expression_is_refused_with_the_spelling_to_use() {
    for (typed, advice) in [
        ("0 0 9 ? * 2-6 *", "`mon-fri` if they are from Quartz"),
        ("0 0/5 9 ? * 6#3", "`fri#3`"),
        ("0 0 9 ? * MON/2", "a list"),
        ("0 0 9 ? * 2-6", "`tue-sat` if they are from a crontab"),
        ("0 0 9 * * 2-6", "`mon-fri` if they are from the Rust crate"),
        ("0 0/5 9 * * 2", "`mon` if they are from the Rust crate"),
        ("*/90 * * * *", "acts like a single value"),
        ("0 0 9 13 * FRI", "`+fri`"),
        ("0 9 */2 * mon", "`+mon`"),
        ("0/90 * * * *", "@every 90m"),
        ("0 0 9 * * ? 2027", "remove the year"),
        ("0 12 * * ? *", "put `0` in front"),
        ("0 0 9 L-3 * ?", "range of days"),
        ("@every 2 days", "1h30m"),
        ("0 99-1 * * *", "MON-FRI"),
        ("", "MON-FRI"),
    ] {
        assert_refused(&Schedule::cron(typed, "UTC").unwrap_err(), advice);
    }
}

#[tokio::test]
async fn an_ambiguous_expression_that_is_stored_keeps_its_slots() {
    let group = Group::builder(1).start().await.unwrap();
    for (stored, same) in [
        ("0 0 9 ? * 2-6", "0 9 * * tue-sat"),
        ("0 */5 9 * * 2", "*/5 9 * * tue"),
        ("*/90 * * * *", "0 * * * *"),
        ("0 0 9 13 * fri", "0 9 13 * fri"),
        ("0 9 */2 * mon", "0 9 1-31/2 * mon"),
    ] {
        let same = Schedule::cron(same, "UTC").unwrap();
        let mut done = UNIX_EPOCH;
        for _ in 0..15 {
            let state = json!({
                "schedule": { "cron": { "expression": stored, "zone": "UTC" } },
                "done_ms": done.duration_since(UNIX_EPOCH).unwrap().as_millis(),
            });
            let status = group.on(0, async move |client| {
                client.put("quorate/job/bill/state", state.to_string()).await.unwrap();
                client.job_status("bill").await.unwrap().unwrap()
            });
            done = same.next_after(done).unwrap();
            assert_eq!(status.await.next, Some(done), "{stored}");
        }
    }
}
