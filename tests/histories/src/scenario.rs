//! The scenarios: which group goes through which faults, and what the checker has to say.

use crate::faults::{Fault, Shape, Victims};
use crate::group::{Group, Setup};
use crate::history::{self, History, Judgement};
use crate::workload::Workload;
use adya::Valid;
use quorate_histories_process::Api;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, fs};
use tokio::time::Instant;

struct Scenario {
    name: &'static str,
    has_anchor: bool,
    apis: [Api; 3],
    /// They come in a random order, each once before any comes again.
    faults: &'static [Fault],
}

const RIGHT_APIS: [Api; 3] = [Api::Transact, Api::Txn, Api::Read];

static SCENARIOS: [Scenario; 5] = [
    Scenario {
        name: "fixed",
        has_anchor: false,
        apis: RIGHT_APIS,
        faults: &[
            Fault::Kill(Victims::One),
            Fault::Kill(Victims::Majority),
            Fault::Pause,
            Fault::Partition(Shape::Isolated),
            Fault::Partition(Shape::OneWay),
            Fault::Partition(Shape::Bridge),
            Fault::PowerCut(Victims::One),
            Fault::PowerCut(Victims::Majority),
            Fault::PowerCutInPartition,
            Fault::Replace,
            Fault::AddAndRemove,
        ],
    },
    Scenario {
        name: "anchor",
        has_anchor: true,
        apis: RIGHT_APIS,
        faults: &[
            Fault::Kill(Victims::One),
            Fault::Pause,
            Fault::Partition(Shape::Isolated),
            Fault::Partition(Shape::OneWay),
            Fault::PowerCut(Victims::Majority),
            Fault::Roll,
            Fault::Lose(Victims::One),
            Fault::Lose(Victims::Majority),
            Fault::StoreOutage,
            Fault::LoseAllInStoreOutage,
        ],
    },
    Scenario {
        name: "lost-replicas",
        has_anchor: true,
        apis: RIGHT_APIS,
        faults: &[Fault::LoseAllInStoreOutage],
    },
    // Its history is serializable, but not strictly. So it shows that the order in real time counts.
    Scenario {
        name: "stale-reads",
        has_anchor: false,
        apis: [Api::Transact, Api::Txn, Api::StaleRead],
        faults: &[Fault::Partition(Shape::Isolated)],
    },
    Scenario {
        name: "unchecked-writes",
        has_anchor: false,
        apis: [Api::Transact, Api::UncheckedTxn, Api::Read],
        faults: &[Fault::Pause],
    },
];

/// A scenario with its length. Only committed transactions count.
#[derive(Clone)]
pub(crate) struct Plan {
    scenario: &'static Scenario,
    faults: usize,
    transactions: usize,
}

impl Plan {
    pub(crate) fn directory_in(&self, out: &Path) -> PathBuf {
        out.join(self.scenario.name)
    }

    /// Returns whether the checker's verdict is the expected one.
    pub(crate) async fn run(&self, program: &Path, out: &Path, has_known_defect: bool) -> bool {
        let began = Instant::now();
        let path = out.join("history.edn");
        self.record(program, out, History::create(&path)).await;
        let recording = began.elapsed();

        let Judgement { report, committed, failed, unknown } = history::judge(&path);
        assert!(committed >= self.transactions, "the checker has read only {committed} commits");
        let json = serde_json::to_string_pretty(&report).expect("the report is JSON");
        fs::write(out.join("report.json"), json).expect("the report can be written");
        let has_wrong_client = self.scenario.apis != RIGHT_APIS;
        let expected =
            if has_wrong_client || has_known_defect { Valid::False } else { Valid::True };
        let verdict = match report.valid {
            Valid::True => "strictly serializable".to_owned(),
            Valid::False => format!("anomalies {:?}", report.anomaly_types),
            Valid::Unknown => format!("no verdict {:?}", report.anomaly_types),
        };
        println!(
            "{}: {verdict}, {}. {} faults; {committed} transactions committed, {failed} failed, \
             {unknown} unknown; recorded in {recording:.0?}, judged in {:.0?}",
            self.scenario.name,
            if report.valid == expected { "as expected" } else { "NOT AS EXPECTED" },
            self.faults,
            began.elapsed() - recording,
        );
        let anomalies = report.anomalies.values().flatten();
        if expected == Valid::True
            && let Some(simplest) = anomalies.min_by_key(|anomaly| anomaly.explanation.len())
        {
            println!("{}: {}", simplest.kind, simplest.explanation);
        }
        report.valid == expected
    }

    async fn record(&self, program: &Path, out: &Path, history: History) {
        let Scenario { has_anchor, apis, faults, .. } = *self.scenario;
        let has_disks = faults.iter().any(|fault| matches!(fault, Fault::PowerCut(_)));
        let setup = Setup { program, out, has_anchor, has_disks };
        let mut group = Group::found(&setup, Workload::new(history, apis)).await;
        group.settle().await;
        let mut deck = Vec::new();
        for number in 1..=self.faults {
            // The transactions are spread evenly before, between and after the faults.
            group.work_until(self.transactions * number / (self.faults + 1)).await;
            if deck.is_empty() {
                deck = faults.to_vec();
                fastrand::shuffle(&mut deck);
            }
            deck.pop().expect("a scenario has a fault").inject(&mut group).await;
            group.settle().await;
        }
        group.work_until(self.transactions).await;
        group.finish().await;
    }
}

impl FromStr for Plan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let [name, faults, transactions] = text.split(':').collect::<Vec<_>>()[..] else {
            return Err("write SCENARIO:FAULTS:TRANSACTIONS".to_owned());
        };
        let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name);
        let number = |text: &str| text.parse().map_err(|_| format!("{text} is no number"));
        Ok(Self {
            scenario: scenario.ok_or_else(|| format!("there is no scenario {name}"))?,
            faults: number(faults)?,
            transactions: number(transactions)?,
        })
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.scenario.name, self.faults, self.transactions)
    }
}
