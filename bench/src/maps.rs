//! `maps`: measures the typed store with 5,000, 50,000 and 500,000 entries.
//!
//! Each size has its own member in this process, with an embedded and a remote client. In each
//! round, each size gets each load in turn. A ratio is the median of the ratios of the rounds.

use crate::allocations;
use crate::pair::quartiles;
use crate::store::Result;
use crate::table::digits;
use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use quorate::recipes::{Index, Mirror};
use quorate::{Client, Codec, Event, KeyRange, Map, MapChange, MapCursor, Node, Op, Revision};
use serde::{Deserialize, Serialize};
use std::hint::black_box;
use std::path::PathBuf;
use tokio::time::Instant;

const PREFIX: &str = "tenants/";
const PAGE_ENTRIES: u32 = 100;
/// The calls of which one figure of a round is the median.
const CALLS: usize = 40;
/// The revisions that the streams read, each with one change.
const STREAMED_CHANGES: usize = 20_000;

#[derive(Args)]
pub(crate) struct Options {
    #[arg(long, default_value = "target/bench")]
    data: PathBuf,
    /// The numbers of entries.
    #[arg(long, value_delimiter = ',', default_value = "5000,50000,500000")]
    sizes: Vec<usize>,
    #[arg(long, default_value_t = 9)]
    rounds: usize,
}

#[derive(Serialize, Deserialize)]
struct Tenant {
    name: String,
    is_active: bool,
    worker: String,
    seats: u32,
}

fn id(number: usize) -> String {
    format!("t{number:07}")
}

fn tenant(number: usize) -> Tenant {
    Tenant {
        name: format!("Tenant {} of Example Corporation", id(number)),
        is_active: true,
        worker: format!("worker-{}", fastrand::u32(..50)),
        seats: fastrand::u32(..10_000),
    }
}

fn put(number: usize) -> Result<(Op, usize)> {
    let (key, value) = (format!("{PREFIX}{}", id(number)), serde_json::to_vec(&tenant(number))?);
    let bytes = key.len() + value.len();
    Ok((Op::put(key, value), bytes))
}

/// A member with entries.
struct Filled {
    size: usize,
    node: Node,
    embedded: Client,
    remote: Client,
    view: Mirror<Tenant>,
    _indexes: (Index<String, Tenant>, Index<u32, Tenant>),
    /// The heap of the mirror divided by the bytes of its keys and JSON, without and with indexes.
    memory: [f64; 2],
}

impl Filled {
    async fn start(dir: PathBuf, size: usize) -> Result<Self> {
        let address = quorate_test_kit::free_address();
        let node = Node::builder(dir).listen(&address).form([&address]).await?;
        let (embedded, remote) = (node.client(), Client::connect([address]).await?);
        let mut stored_bytes = 0;
        for first in (0..size).step_by(100) {
            let mut txn = embedded.txn();
            for number in first..size.min(first + 100) {
                let (put, bytes) = put(number)?;
                stored_bytes += bytes;
                txn = txn.then(put);
            }
            _ = txn.await?;
        }
        // The member must not free its memtables while the allocations are counted.
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        allocations::switch(true);
        let before = allocations::live_bytes();
        let used = || (allocations::live_bytes() - before) as f64 / stored_bytes as f64;
        let view = embedded.mirror::<Tenant>(PREFIX).await?;
        let plain = used();
        let _indexes = (view.index(|it| it.worker.clone()), view.index(|it| it.seats));
        let memory = [plain, used()];
        allocations::switch(false);
        Ok(Self { size, node, embedded, remote, view, _indexes, memory })
    }

    async fn page(&self, client: &Client, is_descending: bool) -> Result<f64> {
        let tenants = client.map::<Tenant>(PREFIX);
        let margin = PAGE_ENTRIES as usize + 1;
        median_micros(async || {
            let start = id(fastrand::usize(margin..self.size - margin));
            let read = tenants.range().after(start.as_str()).limit(PAGE_ENTRIES);
            let page = if is_descending { read.descending().await? } else { read.await? };
            assert_eq!(page.entries.len(), PAGE_ENTRIES as usize);
            Ok(())
        })
        .await
    }

    /// From the write until the mirror and both indexes have it, while a snapshot is held.
    async fn change(&self, entries: usize) -> Result<f64> {
        median_micros(async || {
            let _held = self.view.snapshot();
            let stride = self.size / entries;
            let mut txn = self.embedded.txn();
            for part in 0..entries {
                txn = txn.then(put(part * stride + fastrand::usize(..stride))?.0);
            }
            Ok(self.view.wait_for(txn.await?.revision).await?)
        })
        .await
    }

    /// Writes the changes that the streams read. Returns where they begin.
    async fn write_history(&self) -> Result<(MapCursor, Revision)> {
        let tenants = self.embedded.map::<Tenant>(PREFIX);
        let mut watch = tenants.watch().await?;
        let mut batch = watch.recv().await?;
        while !matches!(batch.changes.last(), Some(MapChange::Synced)) {
            batch = watch.recv().await?;
        }
        let numbers = stream::iter(0..STREAMED_CHANGES).map(|_| Ok(fastrand::usize(..self.size)));
        let write = async |number| tenants.put(&id(number), &tenant(number)).await.map(drop);
        numbers.try_for_each_concurrent(256, write).await?;
        Ok((batch.cursor, batch.revision.next()))
    }
}

async fn median_micros(mut call: impl AsyncFnMut() -> Result) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..CALLS {
        let began = Instant::now();
        call().await?;
        times.push(began.elapsed().as_secs_f64() * 1e6);
    }
    Ok(quartiles(times)[1])
}

/// The rate of the typed stream divided by that of a raw watch with decoding.
async fn stream_ratio(client: &Client, (cursor, first): (MapCursor, Revision)) -> Result<f64> {
    let began = Instant::now();
    let mut raw = client.watch(KeyRange::prefix(PREFIX)).from(first).await?;
    for _ in 0..STREAMED_CHANGES {
        for event in raw.recv().await?.events {
            let Event::Put { kv, .. } = event else { return Err("a key was deleted".into()) };
            black_box(Codec::Json.decode::<Tenant>(&kv.key, &kv.value)?);
        }
    }
    let raw_time = began.elapsed();
    drop(raw);
    let began = Instant::now();
    let tenants: Map<Tenant> = client.map(PREFIX);
    let mut typed = tenants.watch().resume(cursor).await?;
    for _ in 0..STREAMED_CHANGES {
        let batch = typed.recv().await?;
        assert!(matches!(black_box(&batch.changes[..]), [MapChange::Put(_)]));
    }
    Ok(raw_time.as_secs_f64() / began.elapsed().as_secs_f64())
}

const TIMED_ROWS: [&str; 6] = [
    "a page of 100, embedded",
    "a page of 100 backwards, embedded",
    "a page of 100, remote",
    "a page of 100 backwards, remote",
    "a put, until a mirror with two indexes has it",
    "a transaction of 100 puts, likewise",
];

pub(crate) async fn maps(options: Options) -> Result {
    if options.rounds == 0 || options.sizes.iter().any(|size| *size < 1000) {
        return Err("there has to be a round, and each size has to be at least 1000".into());
    }
    std::fs::create_dir_all(&options.data)?;
    let dir = tempfile::tempdir_in(&options.data)?;
    let mut all = Vec::new();
    for (index, size) in options.sizes.iter().enumerate() {
        all.push(Filled::start(dir.path().join(index.to_string()), *size).await?);
    }
    // For each round, each size has a time for each row.
    let mut rounds: Vec<Vec<[f64; 6]>> = Vec::new();
    for _ in 0..options.rounds {
        let mut round = Vec::new();
        for filled in &all {
            round.push([
                filled.page(&filled.embedded, false).await?,
                filled.page(&filled.embedded, true).await?,
                filled.page(&filled.remote, false).await?,
                filled.page(&filled.remote, true).await?,
                filled.change(1).await?,
                filled.change(100).await?,
            ]);
        }
        rounds.push(round);
    }
    let median =
        |figure: &dyn Fn(&Vec<[f64; 6]>) -> f64| quartiles(rounds.iter().map(figure).collect())[1];
    print_row("entries", all.iter().map(|filled| filled.size.to_string()));
    for (row, name) in TIMED_ROWS.iter().enumerate() {
        let times =
            (0..all.len()).map(|at| format!("{} µs", digits(median(&|round| round[at][row]))));
        let growth = median(&|round| round[all.len() - 1][row] / round[0][row]);
        print_row(name, times.chain([format!("{growth:.2}x")]));
    }
    for (at, name) in ["a mirror's heap / its keys and JSON", "with two indexes"].iter().enumerate()
    {
        print_row(name, all.iter().map(|filled| format!("{:.2}x", filled.memory[at])));
    }
    let (mut embedded, mut remote) = (Vec::new(), Vec::new());
    for filled in &all {
        let start = filled.write_history().await?;
        for (client, cells) in [(&filled.embedded, &mut embedded), (&filled.remote, &mut remote)] {
            let mut ratios = Vec::new();
            for _ in 0..options.rounds {
                ratios.push(stream_ratio(client, start).await?);
            }
            cells.push(format!("{:.2}x", quartiles(ratios)[1]));
        }
    }
    print_row("rate of the typed stream / raw watch, embedded", embedded.into_iter());
    print_row("rate of the typed stream / raw watch, remote", remote.into_iter());
    for filled in all {
        filled.node.shutdown().await?;
    }
    Ok(())
}

fn print_row(name: &str, cells: impl Iterator<Item = String>) {
    println!("{name:48}{}", String::from_iter(cells.map(|cell| format!("{cell:>12}"))));
}
