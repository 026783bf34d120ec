//! Compares two builds of quorate: this program, and another build of it.
//!
//! The speed of a shared machine drifts by more than most changes gain. So a group of each build stays up,
//! and the two take turns in short phases. Each ratio is that of two neighbouring phases.

use crate::common::{Common, settings};
use crate::group::{Column, Group, Settings, Side};
use crate::measure::{measure, prepare};
use crate::plan::{Plan, Scale, Station, plans};
use crate::report::Ratio;
use crate::store::Result;
use clap::Args;
use std::path::PathBuf;

const SCALE: Scale = Scale::QUICK;

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// The other build of `quorate-bench`.
    other: PathBuf,
    /// The full names of rows of `compare`.
    #[arg(long, value_delimiter = ',', default_value = "put/256")]
    workloads: Vec<String>,
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

pub(crate) async fn pair(options: Options) -> Result {
    let plans = plans(&SCALE);
    let has_row = |name: &String| plans.iter().any(|plan| plan.name == *name);
    if let Some(name) = options.workloads.iter().find(|name| !has_row(name)) {
        return Err(format!("no row is called {name}: give its full name, such as put/256").into());
    }
    if !options.other.is_file() {
        return Err(format!("{} is not a program", options.other.display()).into());
    }
    println!("{:<24}{:<10}{:>12}{:>12}  this/other (quartiles)", "row", "column", "other", "this");
    for station in Station::ALL {
        // The columns of one row can be in several plans.
        let wanted = plans.iter().filter(|plan| options.workloads.contains(&plan.name));
        let wanted: Vec<_> = wanted.filter(|plan| plan.station == station).collect();
        if !wanted.is_empty() {
            print_rows(&options, station, &wanted).await?;
        }
    }
    Ok(())
}

/// Starts a group of each build with the settings of `station`, and measures `plans` on them.
async fn print_rows(options: &Options, station: Station, plans: &[&Plan]) -> Result {
    let own = station.settings(&settings(&options.common, None));
    let other = Settings { agent: Some(std::path::absolute(&options.other)?), ..own.clone() };
    let mut groups =
        [Group::start(Side::Quorate, &other).await?, Group::start(Side::Quorate, &own).await?];
    for group in &mut groups {
        prepare(group, station).await?;
    }
    for plan in plans {
        let columns = [Column::Embedded, Column::Remote].into_iter();
        for column in columns.filter(|column| plan.columns.contains(column)) {
            let mut figures = [Vec::new(), Vec::new()];
            for round in 0..options.rounds as usize {
                for turn in [round % 2, 1 - round % 2] {
                    let outcome = measure(&mut groups[turn], column, plan, &SCALE).await?;
                    figures[turn].push(outcome.figure);
                }
            }
            let ratios = figures[1].iter().zip(&figures[0]).map(|(this, other)| this / other);
            let [low, ratio, high] = quartiles(ratios.collect());
            let [other, this] = figures.map(|figures| quartiles(figures)[1]);
            let (row, column) = (&plan.name, column.name());
            let ratio = match (Ratio { mean: ratio, low, high }).is_meaningful() {
                true => format!("{ratio:.2}x ({low:.2} - {high:.2})"),
                false => "unclear".to_owned(),
            };
            println!("{row:<24}{column:<10}{other:>12.2}{this:>12.2}  {ratio}");
        }
    }
    for group in groups {
        group.end().await?;
    }
    Ok(())
}

/// The lower quartile, the median and the upper quartile. `figures` must not be empty.
pub(crate) fn quartiles(mut figures: Vec<f64>) -> [f64; 3] {
    figures.sort_by(f64::total_cmp);
    [1, 2, 3].map(|quarter| figures[((figures.len() - 1) * quarter + 2) / 4])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quartiles_do_not_depend_on_the_order() {
        assert_eq!(quartiles(vec![5.0, 1.0, 4.0, 2.0, 3.0]), [2.0, 3.0, 4.0]);
        assert_eq!(quartiles(vec![7.0]), [7.0; 3]);
    }
}
