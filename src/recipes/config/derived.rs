//! A value that the application builds from a configuration, and that a task builds again at each change.

use super::handle::Config;
use super::local::{LocalValue, ValueOrigin, ValueUpdater};
use super::rules::guarded;
use crate::error::{Error, Reason, Result};
use crate::types::Revision;
use futures::{FutureExt, select_biased};
use std::any::type_name;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl<T: Send + Sync + 'static> Config<T> {
    /// Derives a value from the configuration, and builds it again after each change. Use it to parse a setting or to
    /// merge it with a file, so that request handlers only read the result.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let upstream = client.config_with("api/upstream", "10.0.0.1:80".to_owned()).await?;
    /// let mut address = upstream.map(|text| text.parse::<std::net::SocketAddr>()).await?;
    /// assert_eq!(address.get().port(), 80);
    ///
    /// upstream.set(&"no address".to_owned()).await?; // has no effect on `address`
    /// upstream.set(&"10.0.0.2:8080".to_owned()).await?;
    /// assert_eq!(address.changed().await?.port(), 8080);
    /// # Ok(()) }
    /// ```
    ///
    /// # Guarantees
    ///
    /// - If `build` fails or panics, the last derived value stays, and [`Derived::last_error`] has the reason.
    /// - If it fails for the current value at this call, it gets the earlier good values, the newest first. That needs a
    ///   configuration with a history.
    /// - Changes in quick succession may cause one call of `build`, with the newest value.
    ///
    /// During this call `build` runs in the calling task, and after a change on
    /// a thread for blocking work. It is no
    /// [check](super::ConfigBuilder::validate), so [`set`](Self::set) and the history accept a value for which it fails.
    ///
    /// # Errors
    ///
    /// [`ValueRefused`](Reason::ValueRefused) if `build` fails for all these values. The error of the group if earlier
    /// values are needed and it does not answer. In the work of an `App`, and after its start, also
    /// `ValueRefused` if the earlier value is outdated.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn map<U, E, F>(&self, build: F) -> Result<Derived<U>>
    where
        U: Send + Sync + 'static,
        E: Display,
        F: Fn(&T) -> Result<U, E> + Send + Sync + 'static,
    {
        let key = self.rules.key.escape_debug().to_string();
        let build = move |value: &T| {
            guarded(|| build(value)).map(Arc::new).map_err(|why| {
                let detail = format!("nothing can be derived from the value of {key}: {why}");
                Error::from(Reason::ValueRefused { detail })
            })
        };
        // Clone before the read. In the other order, a change between the two steps would not be reported.
        let mut source = self.local.clone();
        let mut writes = source.writes();
        let mut is_provisional = source.is_provisional.load(Ordering::Acquire);
        let (value, mut seen) = source.current();
        let mut built_from = Arc::downgrade(&value);
        let metrics = self.metrics.of_derived();
        let of_source = source.updater.upgrade();
        let row = of_source.and_then(|own| Some(own.row.as_ref()?.for_derived(type_name::<U>())));
        let mut updater = match build(&value) {
            Ok(derived) => ValueUpdater::new(derived, seen, metrics, row),
            Err(error) => {
                let Some(entry) = source.client.get(&self.rules.key).await? else {
                    return Err(error);
                };
                let accept = |stored: &[u8]| build(&self.rules.decode_good(stored)?);
                let updater = match self.history.newest_before(&entry, accept).await? {
                    Some(good) => {
                        let updater = ValueUpdater::new(good.value, good.revision, metrics, row);
                        updater.set_may_lack_later(good.may_lack_later);
                        updater
                    }
                    None if self.history.follows_default(&entry).await? => {
                        let Ok(derived) = build(&self.default) else { return Err(error) };
                        let updater = ValueUpdater::new(derived, 0.into(), metrics, row);
                        updater.confirm_default();
                        updater
                    }
                    None => return Err(error),
                };
                updater.report_refusal(error, seen, 0.into());
                updater
            }
        };
        updater.set_provisional(is_provisional);
        updater.is_provisional = Arc::clone(&source.is_provisional);
        let build = Arc::new(build);
        let history = Arc::clone(&self.history);
        let local = LocalValue::updated_by(&self.local.client, updater, async move |updater| {
            let updates = async {
                loop {
                    if is_provisional && !updater.is_provisional() && source.revision() == seen {
                        is_provisional = false;
                        updater.set_provisional(false);
                    }
                    let woken = select_biased! {
                        changed = source.changed().fuse() => changed.map(drop),
                        _ = writes.changed().fuse() => Ok(()),
                    };
                    if let Err(error) = woken {
                        return error;
                    }
                    let (value, revision) = source.current();
                    if std::mem::replace(&mut seen, revision) == revision {
                        continue;
                    }
                    let before = std::mem::replace(&mut built_from, Arc::downgrade(&value));
                    // A write of the same bytes only repeats a build that has failed.
                    if before.ptr_eq(&built_from) && !updater.is_refusing() {
                        updater.set_revision(revision);
                        continue;
                    }
                    let build = Arc::clone(&build);
                    match source.client.run_blocking(move || build(&value)).await {
                        Ok(Ok(derived)) => {
                            let origin =
                                ValueOrigin { revision, ..ValueOrigin::of_default(0.into()) };
                            updater.take_effect(derived, origin);
                        }
                        Ok(Err(refusal)) => {
                            if source.is_default_confirmed() {
                                updater.confirm_default();
                            }
                            updater.report_refusal(refusal, revision, 0.into());
                        }
                        Err(closed) => return closed,
                    }
                }
            };
            select_biased! {
                () = updater.run_to_end(updates).fuse() => {}
                never = updater.check_earlier_value(&history).fuse() => never,
            }
        });
        local.admit().await?;
        Ok(Derived { local })
    }
}

/// A value that is built from a [`Config`] again at each change. Made by [`Config::map`].
///
/// All clones share one value. It stays current until the last clone is dropped, also if the `Config` is dropped first.
///
/// ```
/// # fn f(address: quorate::recipes::config::Derived<std::net::SocketAddr>) {
/// println!("forwarding to {}, as revision {} says", address.get(), address.revision());
/// let has_problem = address.is_stale() || address.last_error().is_some() || address.ended().is_some();
/// # }
/// ```
pub struct Derived<U> {
    local: LocalValue<U>,
}

impl<U> Clone for Derived<U> {
    fn clone(&self) -> Self {
        Self { local: self.local.clone() }
    }
}

impl<U> fmt::Debug for Derived<U> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Derived").field("revision", &self.revision()).finish_non_exhaustive()
    }
}

impl<U> Derived<U> {
    /// The last value that could be built. Does not wait. It follows [`Config::get`] a moment later.
    #[must_use]
    pub fn get(&self) -> Arc<U> {
        self.local.current().0
    }

    /// The [revision](Config::revision) of the configuration from which the value was built.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.local.revision()
    }

    /// Why nothing could be built from the configuration's current value; `None` if the last build has succeeded.
    /// [`Config::last_error`] reports a value that the configuration itself has refused.
    #[must_use]
    pub fn last_error(&self) -> Option<Error> {
        self.local.last_error()
    }

    /// Why the value gets no more updates, like [`Config::ended`].
    #[must_use]
    pub fn ended(&self) -> Option<Error> {
        self.local.ended()
    }

    /// Whether the value may be outdated, like [`Config::is_stale`].
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.local.is_stale()
    }

    /// Waits until a new value was built since the last call on this clone, or since the clone was made. Returns that
    /// value. Several changes may be reported as one. A build that fails is not reported.
    ///
    /// # Errors
    ///
    /// Those of [`Config::changed`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no change.
    pub async fn changed(&mut self) -> Result<Arc<U>> {
        self.local.changed().await
    }
}
