//! A proxy between a client and a member, which can delay, drop or cut connections like a load balancer or a failing
//! network.

use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// What the proxy does with data.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Line {
    /// Forwards it.
    Good,
    /// Forwards it after a delay.
    Slow(Duration),
    /// Forwards it at once, but passes a new connection on only after a delay.
    SlowToOpen(Duration),
    /// Holds it back, and keeps the connections open.
    Dead,
    /// Forwards it, and closes a connection when one direction has been idle for so long.
    ClosesIdle(Duration),
}

/// Accepts connections and forwards them to a member.
pub(crate) struct Proxy {
    pub(crate) address: String,
    line: watch::Sender<Line>,
    cuts: watch::Sender<u64>,
    forgotten: watch::Sender<u64>,
    _tasks: JoinSet<()>,
}

impl Proxy {
    pub(crate) async fn to(member: &str) -> Self {
        Self::at(&super::free_address(), member).await
    }

    pub(crate) async fn at(address: &str, member: &str) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (line, cuts) = (watch::Sender::new(Line::Good), watch::Sender::new(0));
        let forgotten = watch::Sender::new(0);
        let way = (line.subscribe(), forgotten.subscribe());
        let mut tasks = JoinSet::new();
        tasks.spawn(accept(listener, member.to_owned(), way, cuts.subscribe()));
        Self { address, line, cuts, forgotten, _tasks: tasks }
    }

    pub(crate) fn set(&self, line: Line) {
        self.line.send_replace(line);
    }

    /// Closes all open connections.
    pub(crate) fn cut(&self) {
        self.cuts.send_modify(|cuts| *cuts += 1);
    }

    /// Stops forwarding on all open connections without closing them. New connections work.
    pub(crate) fn forget(&self) {
        self.forgotten.send_modify(|forgotten| *forgotten += 1);
    }
}

async fn accept(
    listener: TcpListener,
    member: String,
    way: (watch::Receiver<Line>, watch::Receiver<u64>),
    cuts: watch::Receiver<u64>,
) {
    let mut connections = JoinSet::new();
    loop {
        let (near, _) = listener.accept().await.unwrap();
        let (member, mut way, mut cuts) = (member.clone(), way.clone(), cuts.clone());
        cuts.mark_unchanged();
        way.1.mark_unchanged();
        connections.spawn(async move {
            let line = *way.0.borrow();
            if let Line::SlowToOpen(delay) = line {
                tokio::time::sleep(delay).await;
            }
            let Ok(far) = TcpStream::connect(member).await else { return };
            let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
            let there = Box::pin(pump(near_in, far_out, way.clone()));
            let back = Box::pin(pump(far_in, near_out, way));
            let ended = futures::future::select(there, back);
            futures::future::select(ended, Box::pin(cuts.changed())).await;
        });
    }
}

/// Forwards data until either side closes its connection.
async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    (mut line, forgotten): (watch::Receiver<Line>, watch::Receiver<u64>),
) {
    let mut bytes = vec![0; 16 * 1024];
    loop {
        let idle_max =
            if let Line::ClosesIdle(after) = *line.borrow() { after } else { Duration::MAX };
        let read = tokio::time::timeout(idle_max, from.read(&mut bytes)).await;
        let Ok(Ok(read @ 1..)) = read else { return };
        let now = *line.borrow_and_update();
        match now {
            Line::Good | Line::SlowToOpen(_) | Line::ClosesIdle(_) => {}
            Line::Slow(late) => tokio::time::sleep(late).await,
            Line::Dead => drop(line.wait_for(|line| *line != Line::Dead).await),
        }
        if forgotten.has_changed().unwrap_or(true) {
            std::future::pending::<()>().await;
        }
        if to.write_all(&bytes[..read]).await.is_err() {
            return;
        }
    }
}
