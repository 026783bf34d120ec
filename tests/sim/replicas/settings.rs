//! Replicas that run an [`App`] whose settings get wrong values. `SCENARIO=slow` has them, and
//! `SCENARIO=settings` adds them to the faults of `anchor`.
//!
//! Each process opens one setting at its start. A handler and the leader's work open the settings
//! of tenants later.
//!
//! | check | holds |
//! |---|---|
//! | no process that has been ready turns unready for a value | always |
//! | no work begins, and no late call returns, with a default in place of a good value | always |

use super::process::{HEARTBEAT, Process};
use quorate::recipes::{Config, Leadership};
use quorate::{App, Compare, Error, Op, Reason};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::sleep;

const OF_START: &str = "setting/start";
/// The wrong value of a key that has had no good one since its creation. That of others is -1.
const WRONG: &str = "wrong";
const OF_TENANTS: [&str; 2] = ["setting/tenant/0", "setting/tenant/1"];

#[derive(Clone)]
pub struct Settings {
    pub app: App,
    pub process: Process,
    /// How many late calls have failed for a value.
    pub refusals: Arc<AtomicU64>,
}

impl Settings {
    pub async fn run(self) {
        tokio::join!(self.serve(), self.probe(), self.operate());
    }

    async fn serve(&self) {
        let Ok(of_start) = self.app.config(OF_START, 1).await else { return };
        self.app.spawn_leader("relay", (self.clone(), of_start), Self::lead);
        // Requests arrive only after a probe has passed.
        while self.app.readiness().is_err() {
            sleep(HEARTBEAT).await;
        }
        for key in OF_TENANTS.iter().cycle() {
            _ = self.open_late(key).await;
            sleep(HEARTBEAT * 10).await;
        }
    }

    async fn lead(state: (Self, Config<u32>), lead: Arc<Leadership>) -> Result<(), Error> {
        let (settings, of_start) = state;
        settings.check_is_stored(&of_start, "work begins");
        let _of_tenant = settings.open_late(OF_TENANTS[0]).await?;
        lead.stop_requested().await;
        Ok(())
    }

    async fn open_late(&self, key: &str) -> Result<Config<u32>, Error> {
        let opened = self.app.config(key, 1).await;
        match opened.as_ref().map_err(Error::reason) {
            Ok(config) => self.check_is_stored(config, "a late call returns"),
            Err(Reason::ValueRefused { .. }) => _ = self.refusals.fetch_add(1, Ordering::Relaxed),
            Err(_) => {}
        }
        opened
    }

    fn check_is_stored(&self, config: &Config<u32>, event: &str) {
        let refusal = config.last_error().map(|error| error.to_string()).unwrap_or_default();
        // Only `WRONG` can follow the default, and it is no JSON.
        if config.revision().get() == 0 && refusal.contains("expected u32") {
            self.violation(&format!("{event} with the default of {config:?}"));
        }
    }

    async fn probe(&self) {
        let mut was_ready = false;
        loop {
            match self.app.readiness() {
                Ok(()) => was_ready = true,
                Err(error) if was_ready && error.to_string().contains("setting/") => {
                    return self.violation(&format!("a ready process turns unready: {error}"));
                }
                Err(_) => {}
            }
            sleep(HEARTBEAT).await;
        }
    }

    /// After a deletion, a wrong value has no good one before it.
    async fn operate(&self) {
        let client = self.app.client();
        loop {
            let mut dice = {
                let dice = &mut self.process.shared.lock().unwrap().dice;
                crate::dice::Dice::new(dice.roll(u64::MAX))
            };
            sleep(HEARTBEAT * dice.within(1, 60) as u32).await;
            let key = if dice.percent(25) { OF_START } else { *dice.pick(&OF_TENANTS) };
            if dice.percent(40) {
                _ = client.delete(key).await;
            }
            let Some(good) = *dice.pick(&[Some("2"), Some("3"), None, None]) else {
                let wrong = Op::txn([Compare::value(key).equals(WRONG)], [], [Op::put(key, "-1")]);
                _ = client
                    .txn()
                    .when(Compare::absent(key))
                    .then(Op::put(key, WRONG))
                    .otherwise(wrong)
                    .await;
                continue;
            };
            _ = client.put(key, good).await;
        }
    }

    fn violation(&self, what: &str) {
        let Process { book, host, .. } = &self.process;
        if !book.has_stopped(*host) {
            book.violation(format!("settings: on h{host}, {what}"));
        }
    }
}
