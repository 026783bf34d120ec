//! Draws the ratios of a report beside etcd as one SVG: a line for each row, and dots on a logarithmic scale.
//!
//! In rows where less is better the ratio is inverted, so right of 1x is always better for quorate. The picture has its
//! own background, because the theme of a page can differ from the one that the browser reports to the picture.

use crate::report::{Figure, Ratio, Report, Row};
use crate::store::Result;
use crate::table::digits;
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// The columns of the report that get a dot. Each name is also a class in [`STYLE`].
const COLUMNS: [&str; 2] = ["embedded", "remote"];

// The layout, in pixels. The titles of the rows are left of the scale, and the ratios are printed right of it.
const WIDTH: usize = 900;
const SCALE_LEFT: f64 = 330.0;
const SCALE_RIGHT: f64 = 720.0;
const NUMBERS_RIGHT: [usize; 2] = [828, 888];
const TOP: usize = 96;
const ROW_HEIGHT: usize = 20;

const STYLE: &str = "<style>
svg { font: 12px sans-serif; fill: currentColor; color: #1f2328; --page: #fff; --embedded: #0969da; --remote: #bc4c00 }
@media (prefers-color-scheme: dark) { svg { color: #e6edf3; --page: #0d1117; --embedded: #58a6ff; --remote: #f0883e } }
path { stroke: currentColor }
.page { fill: var(--page) } .embedded { color: var(--embedded) } .remote { color: var(--remote) }
</style>";

/// Writes `ratios.svg` into a directory, and returns its path. Writes nothing if the report has no ratios.
pub(crate) fn write(report: &Report, dir: &Path) -> Result<Option<PathBuf>> {
    let Some(svg) = svg(report)? else { return Ok(None) };
    let file = dir.join("ratios.svg");
    std::fs::create_dir_all(dir)
        .and_then(|()| std::fs::write(&file, svg))
        .map_err(|error| format!("cannot write {}: {error}", file.display()))?;
    Ok(Some(file))
}

fn svg(report: &Report) -> Result<Option<String>> {
    let rows = report.rows.iter().map(|row| (row, COLUMNS.map(|column| advantage(row, column))));
    let rows: Vec<_> = rows.filter(|(_, ratios)| ratios.iter().any(Option::is_some)).collect();
    if rows.is_empty() {
        return Ok(None);
    }
    // Only the dots determine the scale. A spread that reaches beyond it is cut off.
    let ratios = rows.iter().flat_map(|(_, ratios)| ratios.iter().flatten());
    let scale = LogScale::covering(ratios.map(|ratio| ratio.mean));

    let bottom = TOP + rows.len() * ROW_HEIGHT;
    let mut out = head(report, bottom + 28)?;
    for power in scale.low..=scale.high {
        let (tick, decimals) = (10_f64.powi(power), power.min(0).unsigned_abs() as usize);
        let (x, opacity) = (scale.x(tick), if power == 0 { 1.0 } else { 0.15 });
        writeln!(out, r#"<path d="M{x} {TOP}V{bottom}" opacity="{opacity}"/>"#)?;
        for y in [TOP - 8, bottom + 16] {
            writeln!(
                out,
                r#"<text x="{x}" y="{y}" text-anchor="middle">{tick:.decimals$}x</text>"#
            )?;
        }
    }
    for (index, (row, ratios)) in rows.iter().enumerate() {
        let top = TOP + index * ROW_HEIGHT;
        writeln!(out, r#"<g transform="translate(0 {top})" text-anchor="end">"#)?;
        if index % 2 == 0 {
            writeln!(out, r#"<rect width="{WIDTH}" height="{ROW_HEIGHT}" opacity="0.05"/>"#)?;
        }
        writeln!(out, r#"<text x="{}" y="14">{}</text>"#, SCALE_LEFT - 10.0, escaped(&row.title))?;
        for (column, ratio) in ratios.iter().enumerate() {
            if let Some(ratio) = ratio {
                writeln!(out, "{}", dot(column, *ratio, &scale))?;
            }
        }
        writeln!(out, "</g>")?;
    }
    Ok(Some(out + "</svg>\n"))
}

/// How many times better than etcd a column of quorate is.
fn advantage(row: &Row, column: &str) -> Option<Ratio> {
    let ratio = row.ratios.get(column)?.figure;
    let inverted = Ratio { mean: 1.0 / ratio.mean, low: 1.0 / ratio.high, high: 1.0 / ratio.low };
    let ratio = if row.figure == Figure::PerSecond { ratio } else { inverted };
    (ratio.is_meaningful() && ratio.mean.is_finite() && ratio.mean > 0.0).then_some(ratio)
}

/// The beginning of the file: the background, the caption, and the names of the columns.
fn head(report: &Report, height: usize) -> Result<String> {
    let etcd = escaped(report.versions.get("etcd").map_or("", String::as_str));
    let title = format!("quorate beside etcd {etcd}");
    let (members, cores, rounds) = (report.members, report.machine.cores, report.rounds);
    let mut out = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}">
<title>{title}</title>
{STYLE}
<rect class="page" width="{WIDTH}" height="{height}"/>
<text x="16" y="26" font-size="16" font-weight="bold">{title}</text>
<text x="16" y="46">Right of 1x, quorate is better by that factor: more per second, or less time or space. Left of 1x, etcd is better.</text>
<text x="16" y="62">Members: {members}, cores: {cores}. A dot is the geometric mean of {rounds} rounds, and its line the 99 % confidence interval.</text>
"#
    );
    for (name, x) in COLUMNS.into_iter().zip(NUMBERS_RIGHT) {
        let y = TOP - 8;
        writeln!(out, r#"<text class="{name}" x="{x}" y="{y}" text-anchor="end">{name}</text>"#)?;
    }
    Ok(out)
}

/// The dot of a ratio, the line of its spread, and its number. The first column is above the second one.
fn dot(column: usize, ratio: Ratio, scale: &LogScale) -> String {
    let (class, right, y) = (COLUMNS[column], NUMBERS_RIGHT[column], 6 + 8 * column);
    let [low, mean, high] = [ratio.low, ratio.mean, ratio.high].map(|it| scale.x(it));
    let number = digits(ratio.mean);
    format!(
        r#"<g class="{class}"><path d="M{low} {y}H{high}"/><circle cx="{mean}" cy="{y}" r="3.5"/><text x="{right}" y="14">{number}x</text></g>"#
    )
}

/// A scale from one power of ten to another one, given by their exponents.
struct LogScale {
    low: i32,
    high: i32,
}

impl LogScale {
    /// The shortest scale that has all these ratios, and at least 0.1x and 10x.
    fn covering(ratios: impl Iterator<Item = f64>) -> Self {
        ratios.map(f64::log10).fold(Self { low: -1, high: 1 }, |scale, power| Self {
            low: scale.low.min(power.floor() as i32),
            high: scale.high.max(power.ceil() as i32),
        })
    }

    /// The pixel of a ratio. A ratio beyond the scale gets the pixel of the nearest end.
    fn x(&self, ratio: f64) -> f64 {
        let share = (ratio.log10() - f64::from(self.low)) / f64::from(self.high - self.low);
        (SCALE_LEFT + share.clamp(0.0, 1.0) * (SCALE_RIGHT - SCALE_LEFT)).round()
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::{report, row};

    /// The chart of one row in which the figure of quorate is twice that of etcd.
    fn chart(figure: Figure) -> String {
        let rows = vec![Row { figure, title: "a < b & c".into(), ..row() }];
        svg(&Report { rows, ..report() }).unwrap().unwrap()
    }

    /// The number between `before` and the next quotation mark or space.
    fn number_after(text: &str, before: &str) -> f64 {
        text.split_once(before).unwrap().1.split(['"', ' ']).next().unwrap().parse().unwrap()
    }

    #[test]
    fn a_dot_is_right_of_1x_if_quorate_is_better() {
        for (figure, is_better, label) in
            [(Figure::PerSecond, true, ">2.0x<"), (Figure::Milliseconds, false, ">0.50x<")]
        {
            let svg = chart(figure);
            let line_of_1x = svg.lines().find(|line| line.contains(">1x<")).unwrap();
            let is_right = number_after(&svg, "cx=\"") > number_after(line_of_1x, "x=\"");
            assert_eq!(is_right, is_better, "{svg}");
            assert!(svg.contains(label) && svg.contains(">a &lt; b &amp; c<"), "{svg}");
        }
    }

    #[test]
    fn the_scale_covers_all_dots_and_cuts_off_longer_spreads() {
        let scale = LogScale::covering([0.05, 2.0, 220.0].into_iter());
        assert_eq!((scale.low, scale.high), (-2, 3));
        assert_eq!([scale.x(0.0), scale.x(f64::INFINITY)], [SCALE_LEFT, SCALE_RIGHT]);
    }

    #[test]
    fn a_report_without_ratios_has_no_chart() {
        let rows = vec![Row { ratios: [].into(), ..row() }];
        assert!(svg(&Report { rows, ..report() }).unwrap().is_none());
    }
}
