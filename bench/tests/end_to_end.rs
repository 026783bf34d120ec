//! Runs the binary with real groups of three processes for a short time, and checks its output.
//!
//! The agents of a group are processes of the same binary, so the whole binary is tested. The results only have to be
//! present and positive.

use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};

/// Runs a command line in a given directory. `ETCD_BIN` is set to a missing file, so that etcd is never found.
fn run(dir: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-bench"));
    command.current_dir(dir).env("ETCD_BIN", "/nonexistent").args(arguments);
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {said}");
    output
}

fn json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

fn names(object: &Value) -> BTreeSet<&str> {
    object.as_object().unwrap().keys().map(String::as_str).collect()
}

fn assert_positive(figure: &Value, what: &str) {
    assert!(figure.as_f64().is_some_and(|it| it.is_finite() && it > 0.0), "{what} is {figure}");
}

#[test]
fn a_comparison_without_peers_gives_a_complete_report() {
    let dir = tempfile::tempdir().unwrap();
    // On a busy machine, a debug build may not complete any operation within 100 ms.
    let line = "compare --peers none --rounds 2 --run-ms 500 --workloads put/64,get-serializable/64 \
                --data data --json report.json --plots plots";
    let output = run(dir.path(), &line.split_whitespace().collect::<Vec<_>>());
    assert!(String::from_utf8_lossy(&output.stdout).contains("put, 64 callers"));
    assert!(String::from_utf8_lossy(&output.stderr).contains("there is no chart"));
    assert_eq!(
        std::fs::read_dir(dir.path().join("data")).unwrap().count(),
        0,
        "the groups have left files"
    );

    let report = json(&dir.path().join("report.json"));
    assert_head(&report);
    let rows = report["rows"].as_array().unwrap();
    let expected = [
        ("put/64", &["embedded", "embedded-leader", "remote"][..]),
        ("get-serializable/64", &["embedded", "remote"]),
    ];
    assert_eq!(rows.len(), expected.len());
    for (row, (name, columns)) in rows.iter().zip(expected) {
        let fields = ["name", "title", "figure", "parameters", "columns", "ratios"];
        assert_eq!(names(row), fields.into());
        assert_eq!(row["name"], name);
        assert_eq!(row["figure"], "per_second");
        assert_eq!(names(&row["parameters"]), ["callers", "keys", "value_bytes"].into());
        assert_eq!(names(&row["columns"]), columns.iter().copied().collect());
        assert!(names(&row["ratios"]).is_empty(), "there are ratios without a peer");
        for (column, cell) in row["columns"].as_object().unwrap() {
            assert_cell(cell, &format!("{name}, {column}"));
        }
    }

    let shown = run(dir.path(), &["show", "report.json", "--markdown"]);
    assert!(String::from_utf8_lossy(&shown.stdout).contains("| put, 64 callers | - |"));
    run(dir.path(), &["agree", "report.json", "report.json"]);
    assert_show_draws_a_chart(dir.path(), report);
}

/// Adds a column of etcd to a report, so that it has ratios, and lets `show` draw them.
fn assert_show_draws_a_chart(dir: &Path, mut report: Value) {
    let columns = &mut report["rows"][0]["columns"];
    columns["etcd"] = columns["embedded"].clone();
    std::fs::write(dir.join("with-etcd.json"), report.to_string()).unwrap();
    run(dir, &["show", "with-etcd.json", "--plots", "plots"]);
    let chart = std::fs::read_to_string(dir.join("plots/ratios.svg")).unwrap();
    assert!(chart.contains(">put, 64 callers<") && chart.contains(">1.0x<"), "{chart}");
}

fn assert_head(report: &Value) {
    let fields = [
        "schema",
        "command",
        "scale",
        "date",
        "seconds",
        "machine",
        "durability",
        "members",
        "heartbeat_ms",
        "election_ms",
        "rounds",
        "versions",
        "absent",
        "limits",
        "rows",
    ];
    assert_eq!(names(report), fields.into());
    assert_eq!((&report["schema"], &report["scale"]), (&1.into(), &"quick".into()));
    assert_eq!((&report["members"], &report["rounds"]), (&3.into(), &2.into()));
    assert_eq!(names(&report["versions"]), ["quorate"].into());
    assert!(names(&report["absent"]).is_empty());
    assert_positive(&report["seconds"], "seconds");
    let limits = [
        "fdatasync_p50_us",
        "fdatasync_p99_us",
        "batched_records_per_second",
        "loopback_p50_us",
        "copy_bytes_per_second",
    ];
    assert_eq!(names(&report["limits"]), limits.into());
    for (name, limit) in report["limits"].as_object().unwrap() {
        assert_positive(limit, name);
    }
}

fn assert_cell(cell: &Value, what: &str) {
    let fields = [
        "rounds",
        "value",
        "operations",
        "errors",
        "latency",
        "first_error",
        "p50_rounds",
        "extra",
    ];
    assert_eq!(names(cell), fields.into());
    for rounds in ["rounds", "p50_rounds"] {
        let rounds = cell[rounds].as_array().unwrap();
        assert_eq!(rounds.len(), 2, "{what}");
        rounds.iter().for_each(|round| assert_positive(round, what));
    }
    for figure in [&cell["value"], &cell["operations"], &cell["extra"]["per_second"]] {
        assert_positive(figure, what);
    }
    for time in ["p50", "max"] {
        assert_positive(&cell["latency"][time], what);
    }
    assert_eq!((&cell["errors"], &cell["first_error"]), (&0.into(), &Value::Null), "{what}");
}

#[test]
fn a_missing_peer_is_reported_and_does_not_fail_the_run() {
    let dir = tempfile::tempdir().unwrap();
    let line = "compare --peers etcd --rounds 1 --run-ms 100 --workloads get-serializable/1 --data data \
                --json report.json --plots plots";
    let output = run(dir.path(), &line.split_whitespace().collect::<Vec<_>>());
    assert!(String::from_utf8_lossy(&output.stderr).contains("NOTE: etcd is absent"));
    let report = json(&dir.path().join("report.json"));
    assert!(report["absent"]["etcd"].as_str().unwrap().contains("/nonexistent"));
    assert_eq!(names(&report["versions"]), ["quorate"].into());
    let row = &report["rows"][0];
    assert_eq!(names(&row["columns"]), ["embedded", "remote"].into());
}

#[test]
fn scale_reports_a_point_for_each_size() {
    let dir = tempfile::tempdir().unwrap();
    let line = "scale put --by watchers --max 10 --run-ms 50 --callers 8 --data data --json scale.json \
                --plots plots";
    let output = run(dir.path(), &line.split_whitespace().collect::<Vec<_>>());
    assert!(String::from_utf8_lossy(&output.stdout).contains("put by watchers"));
    let scaled = json(&dir.path().join("scale.json"));
    let points = scaled["axes"][0]["columns"]["embedded"].as_array().unwrap();
    assert_eq!(points.iter().map(|point| &point["size"]).collect::<Vec<_>>(), [1, 10]);
    for point in points {
        for figure in ["cost_us", "p50_us", "operations"] {
            assert_positive(&point[figure], figure);
        }
        assert_eq!(point["errors"], 0, "{point}");
    }
}

#[test]
fn steady_overwrites_get_a_row_for_each_size_and_kind_of_caller() {
    let dir = tempfile::tempdir().unwrap();
    let line = ["steady", "--keys=100,1000", "--run-ms=200", "--without-etcd", "--data=data"];
    let table = String::from_utf8(run(dir.path(), &line).stdout).unwrap();
    let rate = |row: &str| row.split_whitespace().nth(2).unwrap().parse::<u32>().unwrap();
    assert_eq!(table.lines().skip(1).filter(|row| rate(row) > 0).count(), 4, "{table}");
}

#[test]
fn a_restart_a_restore_and_a_new_member_are_timed() {
    let dir = tempfile::tempdir().unwrap();
    let line = ["recovery", "--keys=1000", "--run-ms=200", "--without-etcd", "--data=data"];
    let table = String::from_utf8(run(dir.path(), &line).stdout).unwrap();
    let cells = table.lines().nth(1).unwrap().split_whitespace().skip(1);
    assert_eq!(cells.filter(|cell| cell.parse::<f64>().unwrap() > 0.0).count(), 5, "{table}");
}

#[test]
fn each_reader_gets_all_keys() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(dir.path(), &["readers", "--keys=2500", "--data=data"]);
    assert_eq!(String::from_utf8(output.stdout).unwrap().lines().count(), 8);
}

#[test]
fn a_fleet_keeps_its_sessions_through_a_kill_of_each_member() {
    let dir = tempfile::tempdir().unwrap();
    let line =
        "fleet --peers none --clients 100 --idle 1 --settle 2 --heartbeat-ms 200 --data data";
    let output = run(dir.path(), &line.split_whitespace().collect::<Vec<_>>());
    let table = String::from_utf8_lossy(&output.stdout);
    let figure = |row: &str| row.split_whitespace().last().unwrap().parse::<f64>().unwrap();
    let figures: Vec<f64> = table.lines().skip(1).map(figure).collect();
    assert!(figures[..6].iter().all(|figure| *figure > 0.0) && figures[6..] == [0.0], "{table}");
}

#[test]
fn a_lock_and_its_release_take_two_log_entries_beside_postgres() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(dir.path(), &["locks", "--rounds=1", "--run-ms=200", "--data=data"]);
    let table = String::from_utf8_lossy(&output.stdout);
    assert_eq!(table.matches("x (").count(), 15, "{table}");
    let of_64_callers = table.lines().filter(|it| it.contains("app.lock")).nth(3).unwrap();
    let entries: f64 = of_64_callers.split_whitespace().nth_back(4).unwrap().parse().unwrap();
    assert_eq!(entries.round(), 2.0, "{table}");
}

#[test]
fn puts_are_measured_with_a_small_state_and_with_one_that_nearly_fills_the_anchor() {
    let dir = tempfile::tempdir().unwrap();
    let line = ["puts", "--rounds=1", "--run-ms=200", "--wal-puts=1", "--data=data"];
    let table = String::from_utf8(run(dir.path(), &line).stdout).unwrap();
    assert_eq!(table.matches("x (").count(), 26, "{table}");
    assert_eq!(table.matches("WAL for a put").count(), 2, "{table}");
    let largest = table.rsplit("a state of ").next().unwrap().split(' ').next().unwrap();
    assert!(largest.parse::<u32>().unwrap() > 7000, "{table}");
}

#[test]
fn a_fleet_keeps_its_sessions_when_a_crowd_arrives() {
    let dir = tempfile::tempdir().unwrap();
    let line = "overload --clients 20 --stay 1 --settle 0 --heartbeat-ms 200 --data data";
    let output = run(dir.path(), &line.split_whitespace().collect::<Vec<_>>());
    assert!(String::from_utf8_lossy(&output.stdout).ends_with("\n0 of 20 earlier sessions lost\n"));
}
