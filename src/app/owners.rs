//! Tells a handler whether an election's leader or a key's shard is in this process, or at which address.

use super::handle::{App, KnownElection, KnownShards, POLL_PAUSE};
use crate::error::{Error, Reason, Result};
use crate::recipes::shards::shard_of;
use crate::recipes::{Leadership, Shard};
use crate::util::poison::IgnorePoison;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a handler waits for a hand-over, beyond the time to live.
const FIND_TIME: Duration = Duration::from_secs(5);

/// The process in which the work of an election's leader or of a shard runs: this one, or another.
/// Returned by [`App::find_leader`] and [`App::find_shard`].
#[derive(Debug)]
pub enum Owner<T> {
    /// In this process. Holds the [`Leadership`] or the [`Shard`], with its fencing token.
    Here(Arc<T>),
    /// In the process with this [address](super::AppBuilder::address). It may just have lost the
    /// work, so it has to check for itself. A killed process is named until its session ends.
    At(String),
}

/// # Finding where work runs
impl App {
    /// Returns this process's leadership of an election that it has entered with
    /// [`spawn_leader`](Self::spawn_leader) or [`campaign`](Self::campaign), or `None` if it does
    /// not lead or is handing over. Never waits.
    #[must_use]
    pub fn leadership(&self, election: &str) -> Option<Arc<Leadership>> {
        let known = self.0.elections.lock().ignore_poison().get(election).cloned()?;
        let own = known.own.lock().ignore_poison().upgrade();
        own.filter(|lead| !lead.is_stop_requested())
    }

    /// Returns the shard that `key` belongs to in a set of [`spawn_shards`](Self::spawn_shards), or
    /// `None` if this process does not own that shard or is handing it over. Never waits.
    #[must_use]
    pub fn shard(&self, set: &str, key: impl AsRef<[u8]>) -> Option<Arc<Shard>> {
        let known = self.0.shards.lock().ignore_poison().get(set).cloned()?;
        let own = known.own.borrow().get(&shard_of(key, *known.count.get()?)).cloned();
        own.filter(|shard| !shard.is_stop_requested())
    }

    /// Finds the process that leads the election `name`. Waits while the leadership is handed over.
    ///
    /// The first call for a name opens a watch, which stays. Later ones answer from memory.
    ///
    /// # Errors
    ///
    /// [`DeadlinePassed`](Reason::DeadlinePassed) if no leader is known after the time to live and
    /// five more seconds, or the error of the group.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn find_leader(&self, election: &str) -> Result<Owner<Leadership>> {
        let known = self.known_election(election);
        let search = async {
            let open = || Box::pin(self.client().election_view(election));
            let view = known.view.get_or_try_init(open).await?;
            let named = || if view.is_stale() { None } else { Some(view.leader()?.name) };
            Ok(self.until_owned(|| self.leadership(election), named).await)
        };
        self.in_time(election, search).await
    }

    /// Finds the process that owns the shard of `key` in the set `name`, as
    /// [`find_leader`](Self::find_leader) finds an election's leader.
    ///
    /// # Errors
    ///
    /// As for `find_leader`.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn find_shard(&self, set: &str, key: impl AsRef<[u8]>) -> Result<Owner<Shard>> {
        let known = self.known_shards(set);
        let key = key.as_ref();
        let search = async {
            let view =
                known.view.get_or_try_init(|| Box::pin(self.client().shard_owners(set))).await?;
            let named = || if view.is_stale() { None } else { view.owner_of(key) };
            Ok(self.until_owned(|| self.shard(set, key), named).await)
        };
        self.in_time(set, search).await
    }

    async fn until_owned<T>(
        &self,
        own: impl Fn() -> Option<Arc<T>>,
        named: impl Fn() -> Option<String>,
    ) -> Owner<T> {
        loop {
            // The group names this process also before its work has begun, and while that stops.
            let other = || named().filter(|address| address != self.address()).map(Owner::At);
            if let Some(owner) = own().map(Owner::Here).or_else(other) {
                return owner;
            }
            sleep(POLL_PAUSE).await;
        }
    }

    async fn in_time<T>(&self, name: &str, search: impl Future<Output = Result<T>>) -> Result<T> {
        let waited = self.0.settings.time_to_live.saturating_add(FIND_TIME);
        timeout(waited, search).await.unwrap_or_else(|_| {
            Err(Error::new(Reason::DeadlinePassed { waited }).worded(format!(
                "no process is known to do the work {name:?} after {waited:?}: check the name, \
                 the logs of the work, whether the group has a majority, and that no other process \
                 has the address {:?}",
                self.address()
            )))
        })
    }

    pub(super) fn known_election(&self, name: &str) -> Arc<KnownElection> {
        Arc::clone(self.0.elections.lock().ignore_poison().entry(name.to_owned()).or_default())
    }

    pub(super) fn known_shards(&self, name: &str) -> Arc<KnownShards> {
        Arc::clone(self.0.shards.lock().ignore_poison().entry(name.to_owned()).or_default())
    }
}
