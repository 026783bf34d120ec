//! `readers`: what each way to read a large map costs in memory, and on a cold disk.
//!
//! Each row has a fresh process with an embedded member, because an allocator does not return all
//! that an earlier row has freed.

use crate::child::{Child, answer_parent};
use crate::proc;
use crate::store::Result;
use clap::Args;
use futures::TryStreamExt;
use quorate::{Client, KeyRange, MapChange, Node, Op};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

const PREFIX: &str = "users/";
const COLD_GETS: u64 = 100;

#[derive(Args)]
pub(crate) struct Options {
    #[arg(long, default_value = "target/bench")]
    data: PathBuf,
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    #[arg(long, default_value_t = 200)]
    value_bytes: usize,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Reader {
    Stream,
    WithExisting,
    MapWatch,
    Mirror,
    ColdStream,
    ColdBackup,
    ColdGets,
}

#[derive(Serialize, Deserialize)]
enum Order {
    Fill { value_bytes: usize },
    Read(Reader),
}

#[derive(Default, Serialize, Deserialize)]
struct ReadCost {
    seconds: f64,
    /// The peak of the process's own memory, above that before the read.
    own_bytes: u64,
    disk_bytes: u64,
}

/// Keys that follow each other are written far apart.
fn key(number: u64) -> String {
    format!("{PREFIX}{:021}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

pub(crate) async fn readers(options: Options) -> Result {
    fs::create_dir_all(&options.data)?;
    let dir = tempfile::tempdir_in(&options.data)?;
    let carry_out = async |order: Order| {
        let mut child = Child::spawn(|command| command.arg("readers-process"))?;
        let cost: ReadCost = child.ask((dir.path(), options.keys, order)).await?;
        child.kill().await.map(|()| cost)
    };
    carry_out(Order::Fill { value_bytes: options.value_bytes }).await?;
    let data_bytes = options.keys as f64 * (key(0).len() + options.value_bytes) as f64;
    println!("{:<16}   seconds    own MB   of the data   KB from the disk", "reader");
    for (name, reader) in [
        ("stream", Reader::Stream),
        ("with_existing", Reader::WithExisting),
        ("Map::watch", Reader::MapWatch),
        ("mirror", Reader::Mirror),
        ("cold stream", Reader::ColdStream),
        ("cold backup", Reader::ColdBackup),
        ("100 cold gets", Reader::ColdGets),
    ] {
        let ReadCost { seconds, own_bytes, disk_bytes } = carry_out(Order::Read(reader)).await?;
        let (own_mb, part) = (own_bytes / 1_000_000, own_bytes as f64 / data_bytes);
        println!("{name:<16}{seconds:>10.3}{own_mb:>10}{part:>14.2}{:>19}", disk_bytes / 1000);
    }
    Ok(())
}

pub(crate) async fn serve() -> Result {
    answer_parent(async |(dir, keys, order): (PathBuf, u64, Order)| {
        if let Order::Read(Reader::ColdStream | Reader::ColdBackup | Reader::ColdGets) = order {
            evict(&dir)?;
        }
        let node = Node::builder(dir).solo().await?;
        let cost = match order {
            Order::Fill { value_bytes } => {
                fill(&node.client(), keys, value_bytes).await?;
                ReadCost::default()
            }
            Order::Read(reader) => measure(read(reader, &node, keys)).await?,
        };
        node.shutdown().await?;
        Ok(cost)
    })
    .await
}

/// Drops the files below `path` from the page cache.
fn evict(path: &Path) -> Result {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| evict(&entry?.path()));
    }
    let file = File::open(path)?;
    file.sync_all()?;
    Ok(rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?)
}

async fn fill(client: &Client, keys: u64, value_bytes: usize) -> Result {
    let value = serde_json::to_vec(&"x".repeat(value_bytes.saturating_sub(2)))?;
    let batch = ((1 << 20) / value.len()).clamp(1, 100);
    for first in (0..keys).step_by(batch) {
        let puts = (first..keys).take(batch).map(|number| Op::put(key(number), value.clone()));
        _ = puts.fold(client.txn(), |txn, put| txn.then(put)).await?;
    }
    Ok(())
}

async fn measure(read: impl Future<Output = Result>) -> Result<ReadCost> {
    let own = || proc::memory(std::process::id()).anonymous;
    let (before, disk_before, began) = (own(), proc::disk_read_bytes()?, Instant::now());
    let is_done = Arc::new(AtomicBool::new(false));
    let sees_done = Arc::clone(&is_done);
    let mut sampler = JoinSet::new();
    sampler.spawn(async move {
        let mut peak = before;
        while !sees_done.load(Ordering::Relaxed) {
            peak = peak.max(own());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        peak
    });
    read.await?;
    let (seconds, disk_bytes) =
        (began.elapsed().as_secs_f64(), proc::disk_read_bytes()? - disk_before);
    is_done.store(true, Ordering::Relaxed);
    Ok(ReadCost { seconds, own_bytes: sampler.join_all().await[0] - before, disk_bytes })
}

async fn read(reader: Reader, node: &Node, keys: u64) -> Result {
    let (client, range) = (node.client(), KeyRange::prefix(PREFIX));
    let mut count = 0;
    match reader {
        Reader::Stream | Reader::ColdStream => {
            count =
                client.range(range).stream().try_fold(0, async |count, _| Ok(count + 1)).await?;
        }
        Reader::WithExisting => {
            let mut watch = client.watch(range).with_existing().await?;
            while count < keys {
                count += watch.recv().await?.events.len() as u64;
            }
        }
        Reader::MapWatch => {
            let mut watch = client.map::<String>(PREFIX).watch().await?;
            while count < keys {
                let changes = watch.recv().await?.changes.into_iter();
                count +=
                    changes.filter(|change| matches!(change, MapChange::Put(_))).count() as u64;
            }
        }
        Reader::Mirror => count = client.mirror::<String>(PREFIX).await?.snapshot().len() as u64,
        Reader::ColdBackup => count = node.backup(tokio::io::sink()).await?.keys,
        Reader::ColdGets => {
            for _ in 0..COLD_GETS {
                client.get(key(fastrand::u64(..keys))).await?.ok_or("a key is missing")?;
            }
            return Ok(());
        }
    }
    if count == keys {
        Ok(())
    } else {
        Err(format!("{reader:?} has {count} of {keys} keys").into())
    }
}
