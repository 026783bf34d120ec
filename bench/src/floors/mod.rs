//! `floors`: times each feature beside its *floor*, the raw requests that it needs.
//!
//! ```text
//! floors ─▶ rows ─▶ a fresh group of three member processes, and a remote client in a fourth
//!                       └─ process ─▶ trials: the feature and its floor, in turns
//! ```
//!
//! A ratio is the feature's time divided by the floor's, and the median of the rounds.

mod delay;
pub(crate) mod process;
mod rows;
mod services;
mod trials;
mod work;

use crate::child::Child;
use crate::pair::quartiles;
use crate::store::Result;
use crate::table::digits;
use clap::Args;
use futures::future::try_join_all;
use process::Order;
use quorate_test_kit::free_address;
use rows::{Figure, Place, ROWS, Row};
use std::path::PathBuf;
use std::time::Duration;
use work::{Timing, Trial, Work};

#[derive(Args)]
pub(crate) struct Options {
    #[arg(long, default_value = "target/bench")]
    data: PathBuf,
    /// Only rows whose names begin with one of these.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// The factors for the usual size of each row.
    #[arg(long, value_delimiter = ',', default_value = "1,10")]
    times: Vec<f64>,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The time of a trial that repeats a call.
    #[arg(long, default_value_t = 700)]
    run_ms: u64,
    /// The size of values and tasks.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Makes all keys and names longer by this many bytes.
    #[arg(long, default_value_t = 0)]
    key_padding: usize,
    /// The writes and deletions that each group gets before its row.
    #[arg(long, default_value_t = 0)]
    history: usize,
    /// Adds this time to each round trip between two processes.
    #[arg(long, default_value_t = 0)]
    delay_us: u64,
}

/// The addresses of the members, which each group uses again.
struct Addresses {
    listen: Vec<String>,
    advertised: Vec<String>,
}

/// Dropping it kills the processes, and then deletes their files.
struct Processes {
    /// A follower, the other two members, and the remote client.
    children: Vec<Child>,
    _dir: tempfile::TempDir,
}

/// One line of the table.
struct Measured {
    row: &'static Row,
    place: Place,
    size: usize,
    feature: f64,
    floor: f64,
    ratio: f64,
    longest: f64,
}

impl Processes {
    async fn start(options: &Options, addresses: &Addresses) -> Result<Self> {
        let dir = tempfile::tempdir_in(&options.data)?;
        let spawn = |_| Child::spawn(|command| command.arg("floors-process"));
        let mut children = (0..4).map(spawn).collect::<Result<Vec<_>>>()?;
        let members = &addresses.advertised;
        let starts = children.iter_mut().enumerate().map(|(index, child)| {
            let member = addresses.listen.get(index).map(|listen| (listen.clone(), index));
            let dir = dir.path().join(index.to_string());
            child.ask::<bool>(Order::Start { dir, member, members: members.clone() })
        });
        let leads = try_join_all(starts).await?;
        children.swap(0, leads.iter().position(|leads| !leads).ok_or("all members lead")?);
        Ok(Self { children, _dir: dir })
    }

    async fn run(&mut self, place: Place, work: &Work) -> Result<Timing> {
        let children = match place {
            Place::Embedded => &mut self.children[..1],
            Place::Remote => &mut self.children[3..],
            Place::Processes => &mut self.children[..],
        };
        children[0].ask::<()>(Order::Prepare(work.clone())).await?;
        let parts = children.len();
        let runs = children.iter_mut().enumerate().map(|(part, child)| {
            child.ask::<Timing>(Order::Run(Work { part, parts, ..work.clone() }))
        });
        Ok(try_join_all(runs).await?.into_iter().fold(Timing::default(), Timing::beside))
    }

    async fn end(self) -> Result {
        try_join_all(self.children.into_iter().map(Child::kill)).await.map(drop)
    }
}

async fn measure(
    options: &Options,
    addresses: &Addresses,
    row: &'static Row,
    size: usize,
) -> Result<Vec<Measured>> {
    let mut processes = Processes::start(options, addresses).await?;
    let work = |trial, size| Work {
        trial,
        size,
        name: format!("bench{}", "-".repeat(options.key_padding)),
        value_bytes: options.value_bytes,
        run_ms: options.run_ms,
        part: 0,
        parts: 1,
    };
    processes.run(Place::Embedded, &work(Trial::History, options.history)).await?;
    let feature = work(row.feature, size);
    let floor = work(row.floor, if row.floor == row.feature { size.div_ceil(10) } else { size });
    let figure = |timing: &Timing| match row.figure {
        Figure::Mean => timing.seconds / timing.operations as f64,
        Figure::P99 => timing.p99,
    };
    let mut lines = Vec::new();
    for &place in row.places {
        let place_of_floor = row.floor.place_beside(place);
        let (mut times, mut longest) = (Vec::new(), 0.0_f64);
        for _ in 0..options.rounds {
            let of_feature = processes.run(place, &feature).await?;
            longest = longest.max(of_feature.longest);
            times
                .push([figure(&of_feature), figure(&processes.run(place_of_floor, &floor).await?)]);
        }
        let median = |of: fn(&[f64; 2]) -> f64| quartiles(times.iter().map(of).collect())[1];
        let (feature, floor) = (median(|both| both[0]), median(|both| both[1]));
        let ratio = median(|both| both[0] / both[1]);
        lines.push(Measured { row, place, size, feature, floor, ratio, longest });
    }
    processes.end().await?;
    Ok(lines)
}

pub(crate) async fn floors(options: Options) -> Result {
    let is_chosen = |row: &&Row| {
        options.rows.is_empty() || options.rows.iter().any(|name| row.name.starts_with(name))
    };
    if options.rounds == 0 || !ROWS.iter().any(|row| is_chosen(&row)) {
        let names = Vec::from_iter(ROWS.iter().map(|row| row.name)).join(", ");
        return Err(format!("give at least one round, and a row of these: {names}").into());
    }
    std::fs::create_dir_all(&options.data)?;
    let listen = Vec::from_iter((0..3).map(|_| free_address()));
    let one_way = Duration::from_micros(options.delay_us) / 2;
    let relayed =
        |to: &String| if one_way.is_zero() { Ok(to.clone()) } else { delay::relay(to, one_way) };
    let advertised = listen.iter().map(relayed).collect::<Result<_>>()?;
    let addresses = Addresses { listen, advertised };
    let mut lines = Vec::new();
    for row in ROWS.iter().filter(is_chosen) {
        for times in &options.times {
            let size = (row.size as f64 * times).ceil().max(1.0) as usize;
            let measured = measure(&options, &addresses, row, size).await;
            for line in measured.map_err(|error| format!("{} of {size}: {error}", row.name))? {
                eprintln!("{}", line.text());
                lines.push(line);
            }
        }
    }
    lines.sort_by(|one, other| other.share_of_target().total_cmp(&one.share_of_target()));
    println!("| row | size | callers | feature, µs | floor, µs | ratio | at most | longest, ms |");
    println!("|---|---|---|---|---|---|---|---|");
    lines.iter().for_each(|line| println!("{}", line.text()));
    Ok(())
}

impl Measured {
    fn share_of_target(&self) -> f64 {
        self.ratio / self.row.allowed(self.place)
    }

    fn text(&self) -> String {
        let Self { row, place, size, .. } = self;
        let [feature, floor, ratio, allowed] =
            [self.feature * 1e6, self.floor * 1e6, self.ratio, row.allowed(*place)].map(digits);
        let longest = if self.longest > 0.0 { digits(self.longest * 1e3) } else { String::new() };
        let place = format!("{place:?}").to_lowercase();
        format!(
            "| {} | {size} | {place} | {feature} | {floor} | {ratio} | {allowed} | {longest} |",
            row.name
        )
    }
}
