//! Each slot of a job runs to its end, or is named.

use crate::kit::{SECOND, warnings};
use quorate::recipes::job::JobStatus;
use quorate::recipes::{Missed, Schedule};
use quorate::testing::{AnchorFault, Group, MemoryAnchor};
use quorate::{App, AppBuilder, Result};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::sleep;

const DAY: Duration = Duration::from_secs(86_400);

/// Two replicas with a nightly job, whose runs take 12 s.
struct Billing {
    group: Group,
    anchor: MemoryAnchor,
    name: &'static str,
    /// The process of each run that has ended.
    billed: Arc<Mutex<Vec<usize>>>,
    midnight: SystemTime,
}

impl Billing {
    async fn start(name: &'static str, missed: Missed) -> Self {
        warnings("");
        let billed = Arc::<Mutex<Vec<usize>>>::default();
        let state = Arc::clone(&billed);
        let service = async move |process: usize, builder: AppBuilder| {
            let main = async |app: App| -> Result<()> {
                let bill = move |billed: Arc<Mutex<Vec<usize>>>, _| async move {
                    sleep(SECOND * 12).await;
                    billed.lock().unwrap().push(process);
                    anyhow::Ok(())
                };
                app.spawn_job_with(
                    name,
                    Schedule::every(DAY)?,
                    move |job| job.missed(missed),
                    state,
                    bill,
                );
                app.stopping().await;
                Ok(())
            };
            // A replica that stops during an outage cannot save its state.
            _ = builder.run(main).await;
            Ok(())
        };
        let anchor = MemoryAnchor::default();
        let group = Group::builder(2).anchor(anchor.clone()).start_service(service).await.unwrap();
        group.run_for(SECOND * 2).await;
        let today = UNIX_EPOCH.elapsed().unwrap().as_secs() / DAY.as_secs();
        Self { group, anchor, name, billed, midnight: UNIX_EPOCH + DAY * (today as u32 + 1) }
    }

    /// Process 0 wins the slot, two seconds from now.
    async fn approach_midnight(&self) {
        self.group.set_clock(0, self.midnight - SECOND * 2).await;
        self.group.set_clock(1, self.midnight - SECOND * 5 / 2).await;
    }

    async fn status(&self) -> JobStatus {
        self.group.on(1, async |client| client.job_status(self.name).await).await.unwrap().unwrap()
    }
}

#[tokio::test]
async fn a_stop_lets_a_run_of_12_seconds_end() {
    let billing = Billing::start("stopped", Missed::RunLatest).await;
    billing.approach_midnight().await;
    billing.group.run_for(SECOND * 3).await;
    billing.group.shutdown(0).await;
    assert_eq!(*billing.billed.lock().unwrap(), [0]);
    assert_eq!(billing.status().await.failures_in_a_row(), 0);
}

#[tokio::test]
async fn a_slot_runs_after_an_outage_although_the_process_that_has_won_it_has_ended() {
    for is_killed in [false, true] {
        let billing = Billing::start("delayed", Missed::RunLatest).await;
        let group = &billing.group;
        billing.anchor.set_fault(Some(AnchorFault::Away));
        billing.approach_midnight().await;
        group.run_for(SECOND * 36).await;
        let app = group.app(0).await;
        if is_killed {
            group.kill(0).await
        } else {
            group.on(0, async |_| app.stop()).await
        }
        group.run_for(SECOND * 40).await;
        billing.anchor.set_fault(None);
        group.run_for(SECOND * 80).await;
        assert_eq!(*billing.billed.lock().unwrap(), [1]);
        assert_eq!(billing.status().await.runs.len(), 1);
    }
}

#[tokio::test]
async fn the_status_and_the_log_name_the_slots_that_a_start_passes_over() {
    let billing = Billing::start("passed-over", Missed::RunLatest).await;
    billing.group.set_clocks(billing.midnight + DAY * 4 + SECOND).await;
    billing.group.run_for(SECOND * 20).await;
    let status = billing.status().await;
    let missed = Vec::from_iter(status.missed.iter().map(|it| (it.first, it.last, it.count)));
    assert_eq!(missed, [(billing.midnight, billing.midnight + DAY * 3, 4)]);
    assert_eq!(status.runs[0].slot, billing.midnight + DAY * 4);
    let lines = warnings("passed-over");
    assert!(lines.len() == 1 && lines[0].contains("slots are missed"), "{lines:?}");
}

#[tokio::test]
async fn a_slot_that_an_outage_makes_too_late_is_missed_and_not_interrupted() {
    let billing = Billing::start("too-late", Missed::SkipAfter(SECOND * 5)).await;
    billing.anchor.set_fault(Some(AnchorFault::Away));
    billing.approach_midnight().await;
    billing.group.run_for(SECOND * 12).await;
    billing.anchor.set_fault(None);
    billing.group.run_for(SECOND * 20).await;
    billing.group.set_clocks(billing.midnight + DAY).await;
    billing.group.run_for(SECOND * 20).await;
    let status = billing.status().await;
    assert_eq!((status.runs.len(), status.missed[0].first), (1, billing.midnight));
    assert_eq!(status.missed.iter().map(|slots| slots.count).sum::<u64>(), 1);
    assert!(warnings("too-late").iter().any(|line| line.contains("slots are missed")));
}
