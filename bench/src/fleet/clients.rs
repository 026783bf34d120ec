//! The clients of `fleet`. Each is a task of this process, and shares no connection with the others.
//!
//! quorate's client changes its member by itself. For etcd this file does that, as etcd's Go client does: it renews
//! after a third of the time to live, and resumes its watch after the last revision that it has received.

use crate::etcd::Etcd;
use crate::etcd::rpc::{self, WatchCreateRequest, WatchRequest};
use crate::group::Side;
use crate::store::{Result, Store};
use bytes::Bytes;
use futures::{StreamExt, stream};
use quorate::Client;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// The key that all clients watch.
pub(super) const KEY: &str = "config";
/// Each session has one key with this prefix, so that the sessions can be counted.
pub(super) const SESSION_KEYS: &str = "session/";
pub(super) const TTL: Duration = Duration::from_secs(10);
const VALUE_BYTES: usize = 256;
/// How many clients may be connecting at once.
const CONNECTING: usize = 64;
/// The pause of a client of etcd after it could not connect.
const RECONNECT_PAUSE: Duration = Duration::from_millis(25);

/// The running clients.
pub(super) struct Fleet {
    progress: Arc<Progress>,
    clients: JoinSet<()>,
}

/// What the clients report.
#[derive(Default)]
struct Progress {
    clients: usize,
    /// The number of the latest value, which is in its first eight bytes.
    number: AtomicU64,
    /// How many clients have received the latest value.
    reached: AtomicUsize,
    /// When the last client received it.
    all_reached: watch::Sender<Option<Instant>>,
    lost_sessions: AtomicUsize,
}

impl Progress {
    /// Counts a client that has received the latest value. `seen` is the number of that client's previous value, so
    /// that a repeated write counts once.
    fn receive(&self, value: &[u8], seen: &mut u64) {
        let number = value.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        if number == self.number.load(SeqCst)
            && std::mem::replace(seen, number) != number
            && self.reached.fetch_add(1, SeqCst) + 1 == self.clients
        {
            self.all_reached.send_replace(Some(Instant::now()));
        }
    }
}

impl Fleet {
    /// Returns when each client has its session and its watch.
    pub(super) async fn connect(side: Side, addresses: &[String], count: usize) -> Result<Self> {
        let progress = Arc::new(Progress { clients: count, ..Progress::default() });
        let (mut clients, began) = (JoinSet::new(), Instant::now());
        let start = |index: usize| {
            let (ready, is_ready) = oneshot::channel();
            let (addresses, progress) = (addresses.to_vec(), Arc::clone(&progress));
            clients.spawn(async move {
                // Independent processes do not renew in step, so spread the starts over a period of renewals.
                sleep_until(began + (TTL / 3).mul_f64(index as f64 / count as f64)).await;
                let ended = match side {
                    Side::Quorate => of_quorate(index, &addresses, &progress, ready).await,
                    _ => of_etcd(index, &addresses, &progress, ready).await,
                };
                ended.unwrap_or_else(|error| eprintln!("client {index}: {error}"));
            });
            is_ready
        };
        let started = stream::iter(0..count).map(start).buffer_unordered(CONNECTING);
        match started.all(async |is_ready| is_ready.is_ok()).await {
            true => Ok(Self { progress, clients }),
            false => Err("a client could not start".into()),
        }
    }

    /// Returns a new value for the key. From now on, only this value counts.
    pub(super) fn next_value(&self) -> Bytes {
        let number = self.progress.number.fetch_add(1, SeqCst) + 1;
        self.progress.reached.store(0, SeqCst);
        self.progress.all_reached.send_replace(None);
        let mut value = number.to_be_bytes().to_vec();
        value.resize_with(VALUE_BYTES, || fastrand::u8(..));
        value.into()
    }

    pub(super) fn reached(&self) -> usize {
        self.progress.reached.load(SeqCst)
    }

    /// Waits until the last client has the value, and returns when that was.
    pub(super) async fn all_reached(&self) -> Result<Instant> {
        let at = *self.progress.all_reached.subscribe().wait_for(Option::is_some).await?;
        Ok(at.expect("the wait ends only with a time"))
    }

    /// How many clients of quorate have given up their session. The group may still have its lease.
    pub(super) fn lost_sessions(&self) -> usize {
        self.progress.lost_sessions.load(SeqCst)
    }

    /// Ends the clients, and gives them the time to revoke their sessions.
    pub(super) async fn end(mut self) {
        self.clients.shutdown().await;
        sleep(Duration::from_micros(300) * self.progress.clients as u32).await;
    }
}

async fn of_quorate(
    index: usize,
    addresses: &[String],
    progress: &Progress,
    ready: oneshot::Sender<()>,
) -> Result {
    let client = Client::connect(addresses).await?;
    let session = client.session(TTL).await?;
    client.put(format!("{SESSION_KEYS}{index}"), "").lease(session.lease_id()).await?;
    let mut watch = client.watch(KEY).await?;
    let _ = ready.send(());
    let lost = async {
        session.lost().await;
        if progress.lost_sessions.fetch_add(1, SeqCst) == 0 {
            eprintln!("client {index} is the first to lose its session");
        }
    };
    let receive = async {
        let mut seen = 0;
        loop {
            for event in watch.recv().await?.events {
                if let quorate::Event::Put { kv, .. } = event {
                    progress.receive(&kv.value, &mut seen);
                }
            }
        }
    };
    tokio::select! {
        ended = receive => ended,
        never = async { lost.await; std::future::pending().await } => never,
    }
}

async fn of_etcd(
    index: usize,
    addresses: &[String],
    progress: &Progress,
    ready: oneshot::Sender<()>,
) -> Result {
    let mut member = index % addresses.len();
    let mut etcd = Etcd::connect(&addresses[member]).await?;
    let lease = etcd.grant(TTL).await?;
    etcd.put_leased(&format!("{SESSION_KEYS}{index}").into(), &Bytes::new(), lease).await?;
    let mut watch = EtcdWatch { ready: Some(ready), next_revision: 0, seen: 0 };
    loop {
        let renew = async {
            loop {
                let is_renewed = etcd.keep_alive(lease).await.is_ok();
                // etcd's Go client retries after half a second.
                sleep(if is_renewed { TTL / 3 } else { Duration::from_millis(500) }).await;
            }
        };
        tokio::select! {
            _ = watch.receive(&etcd, progress) => {}
            () = renew => {}
        }
        etcd = loop {
            member = (member + fastrand::usize(1..addresses.len())) % addresses.len();
            if let Ok(etcd) = Etcd::connect(&addresses[member]).await {
                break etcd;
            }
            sleep(RECONNECT_PAUSE).await;
        };
    }
}

/// The state of a watch of etcd that outlasts its connections.
struct EtcdWatch {
    ready: Option<oneshot::Sender<()>>,
    /// The revision after the latest event. Before the first event it is 0, which means "from now on".
    next_revision: i64,
    seen: u64,
}

impl EtcdWatch {
    /// Receives events until the connection fails.
    async fn receive(&mut self, etcd: &Etcd, progress: &Progress) -> Result {
        let (key, start_revision) = (KEY.into(), self.next_revision);
        let create = Some(WatchCreateRequest { key, range_end: Bytes::new(), start_revision });
        let requests =
            stream::iter([WatchRequest { create, cancel: None }]).chain(stream::pending());
        let mut answers = rpc::stream(etcd.channel(), requests).await?;
        while let Some(answer) = answers.message().await? {
            if let Some(ready) = self.ready.take() {
                let _ = ready.send(());
            }
            for kv in answer.events.into_iter().filter_map(|event| event.kv) {
                self.next_revision = kv.mod_revision + 1;
                progress.receive(&kv.value, &mut self.seen);
            }
        }
        Ok(())
    }
}
