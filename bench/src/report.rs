//! The results of a run, as written to the JSON file. The names are stable.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The version of this format. It increases when a field is removed or changes its meaning, but not when one is added.
pub(crate) const SCHEMA: u32 = 1;

/// One run of `compare`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) schema: u32,
    /// The command line.
    pub(crate) command: String,
    /// `quick` or `full`.
    pub(crate) scale: String,
    /// The start in UTC: `2026-11-26T05:31:51Z`.
    pub(crate) date: String,
    pub(crate) seconds: f64,
    pub(crate) machine: Machine,
    /// When a write counts as done, on all sides.
    pub(crate) durability: String,
    pub(crate) members: u32,
    pub(crate) heartbeat_ms: u64,
    pub(crate) election_ms: u64,
    pub(crate) rounds: u32,
    /// The version of each side that took part: `quorate`, `etcd`.
    pub(crate) versions: BTreeMap<String, String>,
    /// Peers that were requested and are missing, with the reason.
    pub(crate) absent: BTreeMap<String, String>,
    pub(crate) limits: Limits,
    pub(crate) rows: Vec<Row>,
}

/// The machine on which it ran.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) cpu: String,
    pub(crate) cores: u32,
    pub(crate) memory_bytes: u64,
    pub(crate) kernel: String,
    /// The file system of the directory that the groups wrote to.
    pub(crate) file_system: String,
}

/// The physical limits of the machine, measured in the same run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Limits {
    /// One 4 KiB write in place and `fdatasync`, in microseconds.
    pub(crate) fdatasync_p50_us: f64,
    pub(crate) fdatasync_p99_us: f64,
    /// 256 records of 300 bytes appended, and one `fdatasync`, as records per second.
    pub(crate) batched_records_per_second: f64,
    /// 64 bytes there and back over TCP on loopback, in microseconds.
    pub(crate) loopback_p50_us: f64,
    /// Copying 64 MiB in memory, in bytes per second.
    pub(crate) copy_bytes_per_second: f64,
}

/// One workload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    /// Stable: `put/256`.
    pub(crate) name: String,
    /// Readable: `put, 256 callers`.
    pub(crate) title: String,
    /// What is compared, and its unit.
    pub(crate) figure: Figure,
    /// Other numbers that the results depend on: `value_bytes`, `keys`, `callers`, `watchers` …
    pub(crate) parameters: BTreeMap<String, u64>,
    /// By column: `etcd`, `etcd-leader`, `quorate-etcd`, `embedded`, `embedded-leader`, `remote`.
    pub(crate) columns: BTreeMap<String, Column>,
    /// By column of quorate, relative to the column of etcd with callers in the same places.
    pub(crate) ratios: BTreeMap<String, Ratios>,
}

/// The figure that a row compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Figure {
    /// Operations per second. More is better.
    PerSecond,
    /// The median time of one operation, in milliseconds. Less is better.
    Milliseconds,
    /// Bytes. Less is better.
    Bytes,
    /// Share of one core, in percent. Less is better.
    CorePercent,
    /// A plain factor, such as bytes written per byte. Less is better.
    Factor,
    /// Processor time. Less is better.
    Microseconds,
    /// A plain number, such as that of allocations. Less is better.
    Count,
}

/// The results of one column in all rounds of a row.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Column {
    /// The result of each round, in order; `None` if the round failed.
    pub(crate) rounds: Vec<Option<f64>>,
    /// Their median.
    pub(crate) value: f64,
    /// The number of measured operations over all rounds. 0 if the row does not count operations.
    pub(crate) operations: u64,
    /// The number of failed operations. They are not part of any other figure.
    pub(crate) errors: u64,
    /// The latency over all rounds, in milliseconds. `None` if the row does not time operations.
    pub(crate) latency: Option<Latency>,
    /// The first error.
    pub(crate) first_error: Option<String>,
    /// The median time of each round, in milliseconds, for the ratio of latencies.
    pub(crate) p50_rounds: Vec<Option<f64>>,
    /// More figures: bytes of memory or disk, processor time …
    pub(crate) extra: BTreeMap<String, f64>,
}

/// A latency distribution in milliseconds. A percentile with fewer than ten operations above it is `None`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Latency {
    pub(crate) p50: Option<f64>,
    pub(crate) p90: Option<f64>,
    pub(crate) p99: Option<f64>,
    pub(crate) p999: Option<f64>,
    pub(crate) max: f64,
    /// Pairs of quantile and milliseconds, in increasing order.
    pub(crate) curve: Vec<(f64, f64)>,
}

/// Results of quorate divided by those of etcd.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Ratios {
    /// The column by which it was divided.
    pub(crate) beside: String,
    /// The ratio of the row's figure.
    pub(crate) figure: Ratio,
    /// The ratio of the median times, if both have them and they are not the row's figure.
    pub(crate) p50: Option<Ratio>,
}

/// A ratio, measured once in each round.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Ratio {
    /// The geometric mean of the rounds.
    pub(crate) mean: f64,
    /// The 99 % confidence interval of the mean, by Student's t over the rounds.
    pub(crate) low: f64,
    pub(crate) high: f64,
}

impl Ratio {
    /// Whether the spread is narrow enough for the mean to be shown: its ends differ by a factor of
    /// four at most.
    pub(crate) fn is_meaningful(self) -> bool {
        self.high <= 4.0 * self.low
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use serde_json::json;

    fn column(value: f64) -> Column {
        Column {
            rounds: vec![Some(value), None],
            value,
            operations: 700,
            errors: 3,
            latency: Some(Latency {
                p50: Some(0.5),
                p90: Some(0.9),
                p99: Some(1.5),
                p999: None,
                max: 2.5,
                curve: vec![(0.0, 0.25), (0.5, 0.5)],
            }),
            first_error: Some("too busy".into()),
            p50_rounds: vec![Some(0.5), None],
            extra: [("per_second".to_owned(), value)].into(),
        }
    }

    /// A row in which all fields are set.
    pub(crate) fn row() -> Row {
        let ratio = Ratio { mean: 2.0, low: 1.5, high: 2.5 };
        let ratios = Ratios { beside: "etcd".into(), figure: ratio, p50: Some(ratio) };
        let own = Column { rounds: vec![Some(2000.0), Some(2000.0)], errors: 0, ..column(2000.0) };
        Row {
            name: "put/16".into(),
            title: "put, 16 callers".into(),
            figure: Figure::PerSecond,
            parameters: [("callers".to_owned(), 16)].into(),
            columns: [("etcd".to_owned(), column(1000.0)), ("embedded".to_owned(), own)].into(),
            ratios: [("embedded".to_owned(), ratios)].into(),
        }
    }

    pub(crate) fn report() -> Report {
        Report {
            schema: SCHEMA,
            command: "compare".into(),
            scale: "quick".into(),
            date: "2026-11-26T05:31:51Z".into(),
            seconds: 60.0,
            machine: Machine {
                cpu: "EPYC".into(),
                cores: 2,
                memory_bytes: 1 << 30,
                kernel: "6.18".into(),
                file_system: "ext4".into(),
            },
            durability: "fsync".into(),
            members: 3,
            heartbeat_ms: 100,
            election_ms: 500,
            rounds: 2,
            versions: [("etcd".to_owned(), "3.5.1".to_owned())].into(),
            absent: [("quorate-etcd".to_owned(), "not built".to_owned())].into(),
            limits: Limits {
                fdatasync_p50_us: 200.0,
                fdatasync_p99_us: 400.0,
                batched_records_per_second: 50_000.0,
                loopback_p50_us: 13.5,
                copy_bytes_per_second: 8e9,
            },
            rows: vec![row()],
        }
    }

    /// Users of the report files rely on these names. See `SCHEMA` before you change one.
    #[test]
    fn a_report_has_the_documented_format() {
        let ratio = json!({ "mean": 2.0, "low": 1.5, "high": 2.5 });
        let cell = |rounds: serde_json::Value, value: f64, errors: u64| {
            json!({
                "rounds": rounds, "value": value, "operations": 700, "errors": errors,
                "latency": {
                    "p50": 0.5, "p90": 0.9, "p99": 1.5, "p999": null, "max": 2.5,
                    "curve": [[0.0, 0.25], [0.5, 0.5]],
                },
                "first_error": "too busy", "p50_rounds": [0.5, null],
                "extra": { "per_second": value },
            })
        };
        let expected = json!({
            "schema": 1, "command": "compare", "scale": "quick", "date": "2026-11-26T05:31:51Z",
            "seconds": 60.0,
            "machine": {
                "cpu": "EPYC", "cores": 2, "memory_bytes": 1 << 30, "kernel": "6.18",
                "file_system": "ext4",
            },
            "durability": "fsync", "members": 3, "heartbeat_ms": 100, "election_ms": 500,
            "rounds": 2, "versions": { "etcd": "3.5.1" }, "absent": { "quorate-etcd": "not built" },
            "limits": {
                "fdatasync_p50_us": 200.0, "fdatasync_p99_us": 400.0,
                "batched_records_per_second": 50_000.0, "loopback_p50_us": 13.5,
                "copy_bytes_per_second": 8e9,
            },
            "rows": [{
                "name": "put/16", "title": "put, 16 callers", "figure": "per_second",
                "parameters": { "callers": 16 },
                "columns": {
                    "etcd": cell(json!([1000.0, null]), 1000.0, 3),
                    "embedded": cell(json!([2000.0, 2000.0]), 2000.0, 0),
                },
                "ratios": { "embedded": { "beside": "etcd", "figure": ratio, "p50": ratio } },
            }],
        });
        assert_eq!(serde_json::to_value(report()).unwrap(), expected);
        // The report can be read again.
        let read: Report = serde_json::from_value(expected.clone()).unwrap();
        assert_eq!(serde_json::to_value(read).unwrap(), expected);
    }

    #[test]
    fn the_figure_names_are_stable() {
        let all = [
            Figure::PerSecond,
            Figure::Milliseconds,
            Figure::Bytes,
            Figure::CorePercent,
            Figure::Factor,
            Figure::Microseconds,
            Figure::Count,
        ];
        let names = [
            "per_second",
            "milliseconds",
            "bytes",
            "core_percent",
            "factor",
            "microseconds",
            "count",
        ];
        assert_eq!(serde_json::to_value(all).unwrap(), json!(names));
    }
}
