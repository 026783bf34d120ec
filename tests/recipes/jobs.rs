//! Tests of jobs, with wall clocks that the tests set.

use crate::kit::*;
use quorate::recipes::job::{JobStatus, RunOutcome};
use quorate::recipes::{Job, JobRun, Missed, Schedule};
use quorate::testing::Group;
use quorate::{Client, Op};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

fn utc(text: &str) -> SystemTime {
    format!("{text}Z").parse::<jiff::Timestamp>().unwrap().try_into().unwrap()
}

fn noon() -> SystemTime {
    utc("2027-01-01T12:00")
}

fn every(period: Duration) -> Schedule {
    Schedule::every(period).unwrap()
}

/// The process of a run, and the run.
type Started = (usize, Arc<JobRun>);

/// A group whose processes 1 and 2 can run a job.
struct Service {
    group: Group,
    runs: Arc<Mutex<Vec<Started>>>,
}

impl Service {
    async fn at(time: SystemTime) -> Self {
        let group = with_clients(2).await;
        group.set_clocks(time).await;
        Self { group, runs: Arc::default() }
    }

    async fn start(
        &self,
        processes: &[usize],
        schedule: &Schedule,
        takes: Duration,
        options: impl Fn(Job) -> Job + Copy + Send + 'static,
    ) {
        for &process in processes {
            let (runs, schedule) = (self.runs.clone(), schedule.clone());
            let service = async move |client: Client| {
                let job = options(client.session(TTL).await?.job("bill", schedule));
                let work = job.run(process.to_string(), async |run| {
                    runs.lock().unwrap().push((process, run));
                    sleep(takes).await;
                    Ok(())
                });
                Ok(work.await?)
            };
            self.group.spawn(process, service).await;
        }
        self.group.run_for(MOMENT).await;
    }

    /// Sets the clocks, and waits until the processes have noticed.
    async fn jump_to(&self, time: SystemTime) {
        self.group.set_clocks(time).await;
        self.group.run_for(SECOND + MOMENT).await;
    }

    fn slots(&self) -> Vec<SystemTime> {
        self.runs.lock().unwrap().iter().map(|it| it.1.slot()).collect()
    }

    async fn run(&self, position: usize) -> Started {
        self.group.run_until(|| self.slots().len() > position).await;
        self.runs.lock().unwrap()[position].clone()
    }

    async fn status(&self) -> JobStatus {
        self.group.on(0, async |it| it.job_status("bill").await).await.unwrap().unwrap()
    }
}

#[tokio::test]
async fn each_slot_runs_once_and_the_last_twenty_runs_are_recorded() {
    let (service, period) = (Service::at(noon()).await, SECOND / 5);
    service.start(&[1, 2], &every(period), period / 2, |it| it).await;
    let (process, _) = service.run(24).await;
    assert_eq!(service.slots(), Vec::from_iter((1..=25).map(|it| noon() + period * it)));
    assert!(
        service.runs.lock().unwrap().is_sorted_by(|one, other| one.1.token() < other.1.token())
    );

    let status = service.status().await;
    assert_eq!((&status.schedule[..], status.next), ("every 200ms", Some(noon() + period * 26)));
    assert!(status.runs.iter().rev().map(|it| it.slot).eq(service.slots().split_off(5)));
    assert_eq!(
        (&status.runs[0].outcome, &status.runs[0].process),
        (&RunOutcome::Running, &process.to_string())
    );
    assert!(
        status.runs[1..]
            .iter()
            .all(|it| it.outcome == RunOutcome::Succeeded && it.took >= Some(period / 2))
    );
}

#[tokio::test]
async fn a_job_at_half_past_two_runs_once_in_each_night_in_which_the_clocks_change() {
    let nightly = Schedule::cron("30 2 * * *", "Europe/Berlin").unwrap();
    // Berlin skips 02:00 to 03:00 in spring, and repeats it in autumn, both at 01:00 UTC.
    let nights = [
        ("2027-03-28T01:00", "2027-03-28T01:00", "2027-03-29T00:30"),
        ("2027-10-31T01:00", "2027-10-31T00:30", "2027-11-01T01:30"),
    ];
    for (change, slot, next) in nights {
        let evening = utc(change) - 2 * HOUR;
        let service = Service::at(evening).await;
        service
            .start(&[1, 2], &nightly, Duration::ZERO, |it| it.missed(Missed::SkipAfter(MINUTE)))
            .await;
        for half_hours in 1..=8 {
            service.jump_to(evening + HOUR / 2 * half_hours - SECOND).await;
        }
        assert_eq!(
            (service.slots(), service.status().await.next),
            (vec![utc(slot)], Some(utc(next)))
        );
    }
}

#[test]
fn a_frequent_job_has_no_gap_when_the_clocks_change() {
    let frequent = Schedule::cron("*/15 * * * *", "Europe/Berlin").unwrap();
    for change in ["2027-03-28T01:00", "2027-10-31T01:00"] {
        for slot in (0..16).map(|it| utc(change) - 2 * HOUR + HOUR / 4 * it) {
            assert_eq!(frequent.next_after(slot), Some(slot + HOUR / 4));
        }
    }
}

#[tokio::test]
async fn a_short_job_runs_once_although_the_clocks_differ_by_a_minute_or_go_back() {
    let slot = utc("2027-01-01T01:30");
    let service = Service::at(slot - SECOND).await;
    service.group.set_clock(1, slot - SECOND - MINUTE).await;
    service
        .start(
            &[1, 2],
            &Schedule::cron("30 2 * * *", "Europe/Berlin").unwrap(),
            Duration::ZERO,
            |it| it,
        )
        .await;
    service.group.run_for(MINUTE + 2 * SECOND).await;
    assert!(service.group.on(1, async |it| it.system_time()).await > slot);
    service.group.restart(2).await.unwrap();
    service.jump_to(slot - SECOND).await;
    assert_eq!((service.slots(), service.run(0).await.0), (vec![slot], 2));
}

#[tokio::test]
async fn a_run_that_is_longer_than_its_period_and_its_time_to_live_stays_alone() {
    let service = Service::at(noon()).await;
    service.start(&[1, 2], &every(SECOND), 3 * TTL, |it| it).await;
    service.run(1).await;
    assert_eq!(service.slots(), [noon() + SECOND, noon() + SECOND + 3 * TTL]);
}

#[tokio::test]
async fn after_half_a_million_missed_slots_the_policy_decides_and_the_job_goes_on() {
    let (later, skip) = (noon() + 365 * 24 * HOUR, Missed::SkipAfter(10 * SECOND));
    for schedule in [every(MINUTE), Schedule::cron("* * * * *", "UTC").unwrap()] {
        for (missed, made_up) in [(Missed::RunLatest, 1), (skip, 0), (Missed::RunUpTo(3), 3)] {
            let service = Service::at(noon()).await;
            service.start(&[1, 2], &schedule, Duration::ZERO, move |it| it.missed(missed)).await;
            service.jump_to(later - MINUTE / 2).await;
            service.jump_to(later).await;
            assert_eq!(
                service.slots(),
                Vec::from_iter((0..=made_up).rev().map(|it| later - MINUTE * it))
            );
        }
    }
}

#[tokio::test]
async fn an_interrupted_run_is_fenced_and_starts_again_only_as_often_as_allowed() {
    for retries in [0, 1] {
        let service = Service::at(noon() - SECOND).await;
        service.start(&[1, 2], &every(HOUR), HOUR, move |it| it.retry_interrupted(retries)).await;
        for attempt in 0..=retries {
            let (process, run) = service.run(attempt as usize).await;
            assert_eq!((run.slot(), run.attempt()), (noon(), attempt + 1));
            service.group.pause(process).await;
            service.group.run_for(TTL + SECOND).await;
            service.group.resume(process).await;
            let write = async |it: Client| it.txn().when(run.held()).then(Op::put("k", "")).await;
            assert!(!service.group.on(process, write).await.unwrap().succeeded);
        }
        service.group.run_for(SECOND).await;
        let outcomes = Vec::from_iter(service.status().await.runs.into_iter().map(|it| it.outcome));
        assert_eq!(outcomes, vec![RunOutcome::Interrupted; retries as usize + 1]);
        service.jump_to(noon() + HOUR).await;
        assert_eq!(service.slots().last(), Some(&(noon() + HOUR)));
    }
}

#[tokio::test]
async fn a_failure_is_recorded_and_a_shutdown_lets_the_run_finish() {
    let service = Service::at(noon()).await;
    let job = session(&service.group, 1, TTL).await.job("bill", every(SECOND)).retry_interrupted(5);
    let run = async move {
        let work = job.run_until("x", sleep(2 * SECOND + MOMENT), async move |run| {
            if run.slot() == noon() + SECOND {
                return Err("é".repeat(1_000_000));
            }
            sleep(3 * SECOND).await;
            Ok(())
        });
        work.await
    };
    finish(&service.group, begin(&service.group, 1, run).await).await.unwrap();
    let outcomes = Vec::from_iter(service.status().await.runs.into_iter().map(|it| it.outcome));
    assert_eq!(
        outcomes,
        [RunOutcome::Succeeded, RunOutcome::Failed("é".repeat(250) + "…" + &"é".repeat(249))]
    );
}

#[tokio::test]
async fn a_shutdown_at_the_moment_of_a_slot_never_uses_the_slot_up() {
    let service = Service::at(noon()).await;
    let job = session(&service.group, 1, TTL).await.job("bill", every(HOUR));
    for millis in 0..40 {
        service.group.set_clocks(noon() + HOUR * millis).await;
        let run =
            async |_| job.run_until("x", sleep(SECOND / 1000 * millis), async |_| Ok(())).await;
        service.group.on(1, run).await.unwrap();
    }
    let runs = service.status().await.runs;
    assert!(
        !runs.is_empty() && runs.iter().all(|it| it.outcome == RunOutcome::Succeeded),
        "{runs:?}"
    );
}

#[tokio::test]
async fn all_processes_follow_the_schedule_of_the_last_one_that_has_started() {
    let service = Service::at(noon() + MINUTE).await;
    service.start(&[1], &every(HOUR), Duration::ZERO, |it| it).await;
    service.jump_to(noon() + 20 * MINUTE).await;
    service
        .start(&[2], &Schedule::cron("10 * * * *", "UTC").unwrap(), Duration::ZERO, |it| it)
        .await;
    service.group.kill(2).await;
    service.group.lose_sessions(1).await;
    service.group.run_for(TTL).await;
    service.jump_to(noon() + HOUR).await;
    service.jump_to(noon() + 70 * MINUTE).await;
    assert_eq!(service.slots(), [noon() + 70 * MINUTE]);
}

#[tokio::test]
async fn deleting_the_state_mends_a_job_whose_slots_a_wrong_clock_has_used_up() {
    let service = Service::at(noon()).await;
    service.start(&[1], &every(HOUR), Duration::ZERO, |it| it).await;
    service.jump_to(noon() + 1000 * HOUR).await;
    service.jump_to(noon() + HOUR).await;
    service.group.on(0, async |it| it.delete("quorate/job/bill/state").await).await.unwrap();
    service.group.run_for(MOMENT).await;
    service.jump_to(noon() + 2 * HOUR).await;
    assert_eq!(service.slots(), [noon() + 1000 * HOUR, noon() + 2 * HOUR]);
}

#[tokio::test]
async fn a_bad_schedule_or_policy_is_refused_and_changes_nothing() {
    for expression in [
        "",
        "30 2 * *",
        "61 2 * * *",
        "30 2 * * * backup.sh",
        "*/0 * * * *",
        "@reboot",
        "é * * * é",
        "0 0 0 1 1 * 2020",
    ] {
        assert_refused(&Schedule::cron(expression, "UTC").unwrap_err(), "is not a cron expression");
    }
    assert_refused(&Schedule::cron("0 0 30 2 *", "UTC").unwrap_err(), "has no slot");
    for zone in ["", "Berlin", "+02:00", "Etc/Unknown"] {
        assert_refused(&Schedule::cron("@daily", zone).unwrap_err(), "is not a time zone");
    }
    for period in [Duration::ZERO, Duration::from_micros(1500), Duration::MAX] {
        assert_refused(&Schedule::every(period).unwrap_err(), "cannot be the period");
    }
    let typed = Schedule::cron(" 30\t2  * * Mon-FRI\r\n", " europe/BERLIN\n").unwrap();
    assert_eq!(typed.to_string(), "30 2 * * mon-fri (Europe/Berlin)");

    let group = with_clients(0).await;
    for missed in [Missed::RunUpTo(0), Missed::RunUpTo(1001), Missed::SkipAfter(Duration::ZERO)] {
        let job = session(&group, 0, TTL).await.job("bill", every(HOUR)).missed(missed);
        assert_refused(
            &group.on(0, async |_| job.run("x", async |_| Ok(())).await).await.unwrap_err(),
            "out of range",
        );
    }
    assert_eq!(count(&group, "quorate/").await, 0);
}

#[tokio::test]
async fn a_new_schedule_does_not_drop_a_slot_that_was_missed() {
    let service = Service::at(noon() - MINUTE).await;
    service.start(&[1], &every(HOUR), Duration::ZERO, |it| it).await;
    service.group.kill(1).await;
    service.jump_to(noon() + MINUTE).await;
    service.start(&[2], &every(HOUR / 2), Duration::ZERO, |it| it).await;
    assert_eq!(service.slots(), [noon()]);
}

#[tokio::test]
async fn a_start_that_an_outage_has_delayed_too_long_is_skipped() {
    let Service { group, .. } = Service::at(noon() - SECOND).await;
    let job =
        session(&group, 1, MINUTE).await.job("bill", every(HOUR)).missed(Missed::SkipAfter(SECOND));
    let run = async move {
        job.run_until("x", sleep(10 * SECOND), async |_| panic!("it is too late")).await
    };
    let task = begin(&group, 1, run).await;
    group.isolate(1).await;
    group.run_for(3 * SECOND).await;
    group.heal().await;
    finish(&group, task).await.unwrap();
}

#[tokio::test]
async fn a_run_that_ends_while_the_group_is_full_is_not_repeated() {
    let group = Group::builder(1).node(|it| it.quota(1 << 20)).start().await.unwrap();
    group.set_clocks(noon() - SECOND).await;
    let service = Service { group, runs: Arc::default() };
    service.start(&[0], &every(HOUR), 5 * SECOND, |it| it.retry_interrupted(1)).await;
    service.run(0).await;
    let fill_for_a_while = async |client: Client| {
        fill(&client).await;
        sleep(7 * SECOND).await;
        assert_eq!(
            client.job_status("bill").await.unwrap().unwrap().runs[0].outcome,
            RunOutcome::Running
        );
        client.delete(quorate::KeyRange::prefix("fill/")).await.unwrap();
        sleep(20 * SECOND).await;
    };
    service.group.on(0, fill_for_a_while).await;
    assert_eq!(
        (service.slots().len(), &service.status().await.runs[0].outcome),
        (1, &RunOutcome::Succeeded)
    );
}

#[tokio::test]
async fn a_panic_and_all_causes_are_recorded_and_a_run_learns_of_the_shutdown() {
    let service = Service::at(noon()).await;
    let work = async |client: Client| {
        let job = client.session(TTL).await?.job("bill", every(SECOND));
        let mut runs = 0;
        let running = job.run_until("me", sleep(10 * SECOND), async |run| {
            runs += 1;
            assert!(runs > 1, "a panic that this test wants");
            if runs == 2 {
                return Err(anyhow::anyhow!("the disk is full").context("ü".repeat(600)));
            }
            assert!(run.is_held() && !run.is_stop_requested());
            run.stop_requested().await;
            assert!(run.is_held() && run.is_stop_requested());
            run.mark_complete();
            Ok(())
        });
        running.await
    };
    service.group.on(1, work).await.unwrap();
    let outcomes = Vec::from_iter(service.status().await.runs.into_iter().map(|it| it.outcome));
    let [RunOutcome::Succeeded, RunOutcome::Failed(error), RunOutcome::Failed(panic)] =
        &outcomes[..]
    else {
        panic!("{outcomes:?}")
    };
    assert!(error.ends_with("ü: the disk is full") && panic.ends_with("this test wants"));
}

#[tokio::test]
async fn a_run_that_returns_after_it_has_seen_the_stop_is_interrupted_unless_it_is_complete() {
    async fn outcome(work: impl AsyncFn(&JobRun)) -> RunOutcome {
        let service = Service::at(noon()).await;
        let run_until_stop = async |client: Client| {
            let session = client.session(TTL).await?;
            let job = session.job("bill", every(SECOND));
            let running = job.run_until("me", sleep(3 * SECOND), async |run| {
                work(&run).await;
                Ok(())
            });
            running.await?;
            client.job_status("bill").await
        };
        let mut runs = service.group.on(1, run_until_stop).await.unwrap().unwrap().runs;
        assert_eq!(runs.len(), 1);
        runs.remove(0).outcome
    }
    let polls = async |run: &JobRun| {
        while !run.is_stop_requested() {
            sleep(MOMENT).await;
        }
    };
    assert_eq!(outcome(polls).await, RunOutcome::Interrupted);
    assert_eq!(outcome(async |run| run.stop_requested().await).await, RunOutcome::Interrupted);
    let completes = async |run: &JobRun| {
        run.stop_requested().await;
        run.mark_complete();
    };
    assert_eq!(outcome(completes).await, RunOutcome::Succeeded);
    let asks_too_early = async |run: &JobRun| {
        assert!(!run.is_stop_requested());
        sleep(5 * SECOND).await;
    };
    assert_eq!(outcome(asks_too_early).await, RunOutcome::Succeeded);
}

#[tokio::test]
async fn a_suspended_job_runs_only_on_request_and_its_slots_count_as_missed() {
    let service = Service::at(noon()).await;
    let suspend = async || service.group.on(0, async |it| it.suspend_job("bill").await).await;
    let request = async || service.group.on(0, async |it| it.run_job_now("bill").await).await;
    assert!(!suspend().await.unwrap() && !request().await.unwrap());
    service.start(&[1, 2], &every(HOUR), SECOND, |it| it).await;
    assert!(suspend().await.unwrap());
    service.jump_to(noon() + HOUR + MINUTE).await;
    assert!(service.slots().is_empty());

    request().await.unwrap();
    service.run(0).await;
    request().await.unwrap();
    request().await.unwrap();
    let status = service.status().await;
    assert!(status.is_suspended && status.is_requested && status.lease.is_some());
    service.group.run_for(5 * SECOND).await;
    assert_eq!(service.slots().len(), 2);

    service.group.on(0, async |it| it.resume_job("bill").await).await.unwrap();
    assert_eq!(service.run(2).await.1.slot(), noon() + HOUR);
}

#[tokio::test]
async fn a_request_does_not_displace_the_interrupted_run_of_a_suspended_job() {
    let service = Service::at(noon()).await;
    service.start(&[1, 2], &every(HOUR), MINUTE, |it| it.retry_interrupted(1)).await;
    service.jump_to(noon() + HOUR).await;
    service.run(0).await;
    let lease = service.status().await.lease.unwrap();
    service.group.on(0, async |it| it.suspend_job("bill").await).await.unwrap();
    service.group.on(0, async |it| it.lease_revoke(lease).await).await.unwrap();
    service.group.on(0, async |it| it.run_job_now("bill").await).await.unwrap();
    let (_, run) = service.run(1).await;
    assert_eq!((run.slot(), run.attempt()), (noon() + HOUR, 2));
    assert!(service.status().await.is_requested);
}
