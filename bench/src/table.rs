//! Formats a report as a table, for a terminal or as Markdown, and compares two reports.

use crate::report::{Column, Figure, Latency, Ratio, Report};
use crate::store::Result;
use std::fmt::Write;

/// Formats all rows with the results, latencies and ratios.
pub(crate) fn text(report: &Report) -> Result<String> {
    let mut out = String::new();
    writeln!(out, "{}", head(report))?;
    let header = ("workload", "column", "figure", "p50/p99/p99.9 ms", "etcd", "p50/p99/p99.9 ms");
    writeln!(
        out,
        "\n{:<42} {:<16} {:>11} {:>22} {:>11} {:>22}  quorate/etcd (99 %)",
        header.0, header.1, header.2, header.3, header.4, header.5
    )?;
    for row in &report.rows {
        let mut title = row.title.as_str();
        for (name, column) in row.columns.iter().filter(|(name, _)| !name.starts_with("etcd")) {
            let ratios = row.ratios.get(name);
            let beside = ratios.map_or("etcd", |ratios| ratios.beside.as_str());
            let beside = row.columns.get(beside);
            let own = (figure(row.figure, Some(column)), times(column.latency.as_ref()));
            let other = figure(row.figure, beside);
            let other_times = times(beside.and_then(|it| it.latency.as_ref()));
            let ratio = ratios.map_or_else(String::new, |it| spread(it.figure));
            writeln!(
                out,
                "{title:<42} {name:<16} {:>11} {:>22} {other:>11} {other_times:>22}  {ratio}{}",
                own.0,
                own.1,
                faults(column, beside)
            )?;
            title = "";
        }
    }
    Ok(out)
}

/// Formats the rows and ratios as Markdown.
pub(crate) fn markdown(report: &Report) -> Result<String> {
    let mut out = format!("{}\n\n", head(report));
    writeln!(out, "| | etcd | quorate, embedded | ratio | quorate, remote | ratio |")?;
    writeln!(out, "|---|---|---|---|---|---|")?;
    for row in &report.rows {
        let shown = |name: &str| figure(row.figure, row.columns.get(name));
        let ratio = |name: &str| {
            row.ratios.get(name).map_or_else(String::new, |ratios| spread(ratios.figure))
        };
        let (title, etcd) = (&row.title, shown("etcd"));
        let (embedded, remote) = (shown("embedded"), shown("remote"));
        let (of_embedded, of_remote) = (ratio("embedded"), ratio("remote"));
        writeln!(
            out,
            "| {title} | {etcd} | {embedded} | {of_embedded} | {remote} | {of_remote} |"
        )?;
    }
    let with_api =
        report.rows.iter().filter_map(|row| Some((row, row.ratios.get("quorate-etcd")?)));
    for (index, (row, ratios)) in with_api.enumerate() {
        if index == 0 {
            writeln!(out, "\n| | etcd | quorate-etcd | ratio |\n|---|---|---|---|")?;
        }
        let shown = |name: &str| figure(row.figure, row.columns.get(name));
        let (etcd, own) = (shown("etcd"), shown("quorate-etcd"));
        writeln!(out, "| {} | {etcd} | {own} | {} |", row.title, spread(ratios.figure))?;
    }
    Ok(out)
}

/// Compares the ratios of two reports. Returns how many were compared, and a line for each one whose spreads do not
/// overlap.
pub(crate) fn disagreements(one: &Report, other: &Report) -> (usize, Vec<String>) {
    let (mut compared, mut lines) = (0, Vec::new());
    for row in &one.rows {
        let Some(same) = other.rows.iter().find(|it| it.name == row.name) else { continue };
        for (name, ratios) in &row.ratios {
            let Some(others) = same.ratios.get(name) else { continue };
            compared += 1;
            let (a, b) = (ratios.figure, others.figure);
            if a.low > b.high || b.low > a.high {
                let (a, b) = (spread(a), spread(b));
                lines.push(format!("{}, {name}: {a} and {b}", row.name));
            }
        }
    }
    (compared, lines)
}

fn head(report: &Report) -> String {
    let versions: Vec<String> =
        report.versions.iter().map(|(name, version)| format!("{name} {version}")).collect();
    format!(
        "{}; {} members, {}; heartbeat {} ms, election {} ms; {} rounds, {:.0} s; {}, {} cores, {}; {}",
        versions.join(", "),
        report.members,
        report.durability,
        report.heartbeat_ms,
        report.election_ms,
        report.rounds,
        report.seconds,
        report.machine.cpu,
        report.machine.cores,
        report.machine.file_system,
        report.date,
    )
}

/// A result with its unit.
fn figure(kind: Figure, column: Option<&Column>) -> String {
    let Some(column) = column.filter(|it| it.rounds.iter().any(Option::is_some)) else {
        return "-".to_owned();
    };
    let value = rounded(column.value);
    match kind {
        Figure::PerSecond => format!("{}/s", short(value)),
        Figure::Milliseconds => format!("{} ms", digits(value)),
        Figure::Bytes if value >= 1e6 => format!("{} MB", digits(value / 1e6)),
        Figure::Bytes => format!("{} B", digits(value)),
        Figure::CorePercent => format!("{} %", digits(value)),
        Figure::Microseconds => format!("{} µs", digits(value)),
        Figure::Count => digits(value),
        Figure::Factor => format!("{}x", digits(value)),
    }
}

fn times(latency: Option<&Latency>) -> String {
    let Some(latency) = latency else { return String::new() };
    let show = |time: Option<f64>| time.map_or_else(|| "-".to_owned(), digits);
    format!("{}/{}/{}", show(latency.p50), show(latency.p99), show(latency.p999))
}

/// A ratio with its spread. Of a wide spread, only the end that shows which side is ahead.
pub(crate) fn spread(ratio: Ratio) -> String {
    let [mean, low, high] = [ratio.mean, ratio.low, ratio.high].map(digits);
    if ratio.is_meaningful() {
        format!("{mean}x ({low} - {high})")
    } else if ratio.low > 1.0 {
        format!("above {low}x")
    } else if ratio.high < 1.0 {
        format!("below {high}x")
    } else {
        "unclear".to_owned()
    }
}

fn faults(own: &Column, beside: Option<&Column>) -> String {
    let failed = |column: &Column| {
        column.errors + column.rounds.iter().filter(|round| round.is_none()).count() as u64
    };
    match (failed(own), beside.map_or(0, failed)) {
        (0, 0) => String::new(),
        (own, 0) => format!("  [{own} failed]"),
        (own, beside) => format!("  [{own} failed, {beside} of etcd]"),
    }
}

/// Formats a number with two significant digits. Runs differ by so much that a third digit would be noise.
pub(crate) fn digits(value: f64) -> String {
    let value = rounded(value);
    if !value.is_normal() {
        return value.to_string();
    }
    let decimals = (1.0 - value.abs().log10().floor()).max(0.0) as usize;
    format!("{value:.decimals$}")
}

/// Rounds to two significant digits. It comes before the choice of a unit, because 999 becomes 1.0k.
fn rounded(value: f64) -> f64 {
    format!("{value:.1e}").parse().expect("a printed number can be parsed")
}

fn short(value: f64) -> String {
    match rounded(value) {
        value if value >= 1e6 => format!("{}M", digits(value / 1e6)),
        value if value >= 1e3 => format!("{}k", digits(value / 1e3)),
        value => digits(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Ratios, Row};

    #[test]
    fn figures_have_two_significant_digits() {
        let small = [0.0, 0.000_012_3, 0.001, 0.0123, 0.0996, 0.999].map(digits);
        assert_eq!(small, ["0", "0.000012", "0.0010", "0.012", "0.10", "1.0"]);
        let large = [1.26, -1.26, 9.96, 12.34, 123.4, 9999.0, f64::INFINITY].map(digits);
        assert_eq!(large, ["1.3", "-1.3", "10", "12", "120", "10000", "inf"]);
        let with_unit = [12.0, 999.0, 43_210.0, 999_000.0, 1.5e6].map(short);
        assert_eq!(with_unit, ["12", "1.0k", "43k", "1.0M", "1.5M"]);
    }

    fn ratios(low: f64, high: f64) -> Ratios {
        let figure = Ratio { mean: f64::midpoint(low, high), low, high };
        Ratios { beside: "etcd".into(), figure, p50: None }
    }

    #[test]
    fn a_ratio_with_a_wide_spread_is_not_printed() {
        let spreads = [(1.0, 3.0), (2.0, 90.0), (0.001, 0.2), (0.3, 7.0)];
        let printed = spreads.map(|(low, high)| spread(ratios(low, high).figure));
        assert_eq!(printed, ["2.0x (1.0 - 3.0)", "above 2.0x", "below 0.20x", "unclear"]);
    }

    /// A column, and the ends of the spread of its ratio.
    type Spread<'a> = (&'a str, f64, f64);

    fn report(rows: &[(&str, &[Spread<'_>])]) -> Report {
        let row = |(name, columns): &(&str, &[Spread<'_>])| {
            let columns = columns.iter();
            let ratios = columns.map(|(column, low, high)| ((*column).into(), ratios(*low, *high)));
            Row { name: (*name).into(), ratios: ratios.collect(), ..crate::report::tests::row() }
        };
        Report { rows: rows.iter().map(row).collect(), ..crate::report::tests::report() }
    }

    #[test]
    fn ratios_agree_if_their_spreads_overlap() {
        let one = report(&[("put/1", &[("embedded", 1.0, 2.0), ("remote", 0.5, 0.8)])]);
        let other = report(&[("put/1", &[("embedded", 2.0, 3.0), ("remote", 0.9, 1.0)])]);
        let (compared, lines) = disagreements(&one, &other);
        assert_eq!((compared, lines.len()), (2, 1));
        assert!(lines[0].starts_with("put/1, remote: 0.65x (0.50 - 0.80) and 0.95"), "{lines:?}");
        assert_eq!(disagreements(&other, &one).1.len(), 1);
        assert_eq!(disagreements(&one, &one), (2, Vec::new()));
    }

    #[test]
    fn rows_in_only_one_report_are_not_compared() {
        let one = report(&[("put/1", &[("embedded", 1.0, 2.0)]), ("txn/64", &[])]);
        let other = report(&[("put/1", &[("remote", 9.0, 9.0)]), ("put/16", &[])]);
        assert_eq!(disagreements(&one, &other), (0, Vec::new()));
    }

    #[test]
    fn both_tables_show_each_row() {
        let report = report(&[("put/1", &[("embedded", 1.0, 2.0)])]);
        let text = text(&report).unwrap();
        assert!(text.contains("put, 16 callers") && text.contains("1.5x (1.0 - 2.0)"), "{text}");
        // One round and three operations of etcd failed.
        assert!(text.contains("[4 of etcd]") || text.contains("[0 failed, 4 of etcd]"), "{text}");
        let markdown = markdown(&report).unwrap();
        assert!(markdown.contains("| put, 16 callers | 1.0k/s | 2.0k/s | 1.5x"), "{markdown}");
    }
}
