//! The history of a scenario, as a file in Elle's format, and its judgement.
//!
//! The order of the lines is the order in real time. An invocation is written before its order is
//! sent, and a completion after its answer has arrived, so no clock is involved.

use crate::network::Host;
use adya::history::OpType;
use adya::{Opts, Report, Workload};
use quorate_histories_process::{Answer, Step, Transaction};
use std::fs::{self, File};
use std::io::{LineWriter, Write};
use std::path::Path;
use tokio::time::Instant;

pub(crate) struct History {
    file: LineWriter<File>,
    lines: u64,
    began: Instant,
}

impl History {
    pub(crate) fn create(path: &Path) -> Self {
        let file = LineWriter::new(File::create(path).expect("the history can be written"));
        Self { file, lines: 0, began: Instant::now() }
    }

    /// `process` is Elle's name for a caller with one transaction at a time.
    pub(crate) fn invoke(&mut self, process: u64, host: Host, transaction: &Transaction) {
        let Transaction { api, steps, .. } = transaction;
        self.write_txn("invoke", process, steps, &format!(", :node \"{host}\", :api :{api:?}"));
    }

    pub(crate) fn complete(&mut self, process: u64, transaction: &Transaction, answer: &Answer) {
        let (kind, error) = match answer {
            Answer::Committed(steps) => return self.write_txn("ok", process, steps, ""),
            Answer::Failed(error) => ("fail", error),
            Answer::Unknown(error) => ("info", error),
            other => panic!("{other:?} is no outcome of a transaction"),
        };
        self.write_txn(kind, process, &transaction.steps, &format!(", :error {}", quoted(error)));
    }

    /// Notes a fault for the reader of the file. Checkers skip these lines.
    pub(crate) fn note(&mut self, action: &str, detail: &str) {
        let detail = quoted(detail);
        self.write(&format!(":type :info, :process :nemesis, :f :{action}, :value {detail}"));
    }

    fn write_txn(&mut self, kind: &str, process: u64, steps: &[Step], rest: &str) {
        let value = steps.iter().map(micro_operation).collect::<Vec<_>>().join(" ");
        self.write(&format!(":type :{kind}, :process {process}, :f :txn, :value [{value}]{rest}"));
    }

    fn write(&mut self, fields: &str) {
        let time = self.began.elapsed().as_nanos();
        let written = writeln!(self.file, "{{:index {}, :time {time}, {fields}}}", self.lines);
        written.expect("the history can be written");
        self.lines += 1;
    }
}

fn micro_operation(step: &Step) -> String {
    match step {
        Step::Append(key, element) => format!("[:append {key} {element}]"),
        Step::Read(key, None) => format!("[:r {key} nil]"),
        Step::Read(key, Some(list)) => {
            format!("[:r {key} {}]", format!("{list:?}").replace(',', ""))
        }
    }
}

/// A string of JSON is also one of EDN.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// What the checker has found in a file, and how many transactions of each outcome it has read.
pub(crate) struct Judgement {
    pub(crate) report: Report,
    pub(crate) committed: usize,
    pub(crate) failed: usize,
    pub(crate) unknown: usize,
}

pub(crate) fn judge(path: &Path) -> Judgement {
    let text = fs::read_to_string(path).expect("the history can be read");
    let history = adya::History::from_edn(&text).expect("the history is in Elle's format");
    let options = Opts { models: vec!["strict-serializable".to_owned()], ..Opts::default() };
    let count = |kind| history.ops.iter().filter(|op| op.kind == kind).count();
    Judgement {
        report: adya::check(&history, Workload::ListAppend, &options),
        committed: count(OpType::Ok),
        failed: count(OpType::Fail),
        unknown: count(OpType::Info),
    }
}
