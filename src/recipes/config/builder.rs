//! Opens a configuration: stores the default, finds the first value, and starts the task that keeps the value current.

use super::handle::Config;
use super::history::ValueHistory;
use super::local::{ConfigMeters, LocalValue, ValueOrigin, ValueUpdater};
use super::rules::{Decoded, ValueCheck, ValueRules};
use crate::backoff::Backoff;
use crate::client::{Client, Codec};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::recipes::range_watch::{RangeUpdate, RangeWatch};
use crate::recipes::retry::report_retry;
use crate::types::{Consistency, Event, KeyRange, KeyValue, Revision};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::{self, Display};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const KEPT_BY_DEFAULT: usize = 20;
/// Each reader lists the keys of the history after each change, so the history has to be short.
const KEPT_MAX: usize = 100;
/// How long the group may take to answer before a configuration opens without it.
const OUTAGE_AFTER: Duration = Duration::from_secs(2);
/// The timeout of a read of the member's copy, and the pause before the next one.
const COPY_TIME: Duration = Duration::from_secs(1);
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

impl Client {
    /// Opens the shared value under `key`. If the key does not exist, `default` is stored there as JSON. From then on
    /// the stored value is used, even if a later release of your program has another `default`.
    ///
    /// If the stored value does not decode as a `T`, the key is left unchanged, this process uses `default`, and
    /// [`Config::last_error`] has the reason. The same happens if `default` cannot be stored, because its JSON form
    /// could not be decoded, as with an infinite number, or because the user may only read the key.
    ///
    /// This call writes no other key. [`config_with`](Self::config_with) adds a check and a history, so that a process
    /// that starts during a bad value takes the last good one.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses a request;
    /// [`WrongType`](crate::Reason::WrongType) if `default` cannot be written as JSON at all.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, `default` may still be written.
    pub async fn config<T>(&self, key: impl AsRef<str>, default: T) -> Result<Config<T>>
    where
        T: Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        self.config_with(key, default).keep(0).await
    }

    /// Keeps a wrong setting away from all processes, also from those that start while it is stored. Opens the shared
    /// value under `key` like [`config`](Self::config), with a [check](ConfigBuilder::validate) and a
    /// [history](Config::history) of the last 20 good values.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// let check = |workers: &u32| if *workers > 0 { Ok(()) } else { Err("at least one worker is needed") };
    /// let workers = client.config_with("api/workers", 4).validate(check).await?;
    /// workers.set(&8).await?;
    /// assert!(workers.set(&0).await.is_err());
    ///
    /// client.put("api/workers", "0").await?; // an operator, whose write no check can stop
    /// let restarted = client.config_with("api/workers", 4).validate(check).await?;
    /// assert_eq!(*restarted.get(), 8);
    /// assert!(restarted.last_error().is_some());
    /// # Ok(()) }
    /// ```
    ///
    /// # Guarantees
    ///
    /// - No process uses a value that its own check refuses.
    /// - A process that starts during a refused value takes the newest earlier value that passes its check. It looks
    ///   in the revisions that the group has not compacted, and then in the history. It takes `default` only if it finds
    ///   none since the key was created.
    ///
    /// # Errors
    ///
    /// Those of [`config`](Self::config), and two after which nothing is written:
    ///
    /// - [`ValueRefused`](crate::Reason::ValueRefused) if `default` fails the check;
    /// - [`BadOption`](crate::Reason::BadOption) if [`keep`](ConfigBuilder::keep) is above 100, or if `key` is too long
    ///   to be a part of the keys of the history.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, `default` may still be written.
    pub fn config_with<T>(&self, key: impl AsRef<str>, default: T) -> ConfigBuilder<T>
    where
        T: Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        ConfigBuilder {
            client: self.clone(),
            key: key.as_ref().to_owned(),
            default,
            checks: Vec::new(),
            denies_unknown: false,
            kept: KEPT_BY_DEFAULT,
            label: None,
            in_outage: InOutage::Fail,
            cancel: None,
        }
    }
}

/// The options of a [`Config`]. Awaiting it opens the configuration. Made by [`Client::config_with`].
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// let workers = client.config_with("api/workers", 4u32).keep(50).metrics_label("workers").await?;
/// # Ok(()) }
/// ```
#[must_use = "the configuration is not opened until this is awaited"]
pub struct ConfigBuilder<T> {
    client: Client,
    key: String,
    default: T,
    checks: Vec<ValueCheck<T>>,
    denies_unknown: bool,
    kept: usize,
    label: Option<&'static str>,
    in_outage: InOutage,
    cancel: Option<(watch::Receiver<bool>, Error)>,
}

/// What opening does if the group does not answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum InOutage {
    Fail,
    TakeCopy,
    TakeCopyOrDefault,
}

impl<T> fmt::Debug for ConfigBuilder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConfigBuilder")
            .field("key", &self.key)
            .field("keep", &self.kept)
            .finish_non_exhaustive()
    }
}

impl<T> ConfigBuilder<T> {
    /// Adds a check that a value has to pass before this process writes or uses it. A value has to pass all checks. A
    /// check that panics refuses the value.
    ///
    /// After a change of the key, the check runs on [another thread](Client::run_blocking).
    /// Opening the configuration and methods such as [`Config::set`] run it in the calling task. It
    /// should depend only on the value, because a refused value is not checked again. The text of
    /// its error is logged, so it should contain no secret.
    /// [`Client::config_with`] has an example.
    pub fn validate<E: Display>(
        mut self,
        check: impl Fn(&T) -> Result<(), E> + Send + Sync + 'static,
    ) -> Self {
        self.checks.push(Box::new(move |value| check(value).map_err(|error| format!("{error:#}"))));
        self
    }

    /// Refuses a stored value that has a field that `T` does not know, at any depth. By default
    /// such fields are named in the log, and kept by [`Config::set`].
    ///
    /// A misspelled field then has no effect. But during a rolling update, the old release also
    /// refuses each value that has a field of the new one.
    pub fn deny_unknown_fields(mut self) -> Self {
        self.denies_unknown = true;
        self
    }

    /// Sets how many good values the [history](Config::history) keeps: 20 by default, and 100 at most. Give all
    /// processes the same number, because each one that adds a value deletes those beyond its own number.
    ///
    /// With 0 this process makes no copies, which suits a secret. If it starts during a bad value, it uses its default.
    pub fn keep(mut self, values: usize) -> Self {
        self.kept = values;
        self
    }

    /// Gives the [metrics](crate::_docs::metrics) of this configuration the label `config` with this text. Without it
    /// they share the empty label, and the revision is not reported. The key is never a label, because an application
    /// may have one for each tenant.
    pub fn metrics_label(mut self, label: &'static str) -> Self {
        self.label = Some(label);
        self
    }

    /// Lets the configuration open while the group has no majority. If the group has not answered
    /// after two seconds, it takes the copy of the member that serves this client. The value
    /// [is stale](Config::is_stale) until the group answers. Without a good copy, opening waits for
    /// the group without a limit.
    pub fn open_in_outage(mut self) -> Self {
        self.in_outage = self.in_outage.max(InOutage::TakeCopy);
        self
    }

    /// Like [`open_in_outage`](Self::open_in_outage), but without a good copy the configuration
    /// opens with its default, after three seconds. **This process then differs from those that
    /// have the stored value**, until it gets that value.
    pub fn default_in_outage(mut self) -> Self {
        self.in_outage = InOutage::TakeCopyOrDefault;
        self
    }

    /// Makes opening fail with `error` as soon as `is_cancelled` is true.
    pub(crate) fn unless(mut self, is_cancelled: watch::Receiver<bool>, error: Error) -> Self {
        self.cancel = Some((is_cancelled, error));
        self
    }
}

impl<T> IntoFuture for ConfigBuilder<T>
where
    T: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    type Output = Result<Config<T>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        let cancel = self.cancel.take();
        let opening = open(self).boxed();
        let Some((mut is_cancelled, error)) = cancel else { return opening };
        Box::pin(async move {
            select_biased! {
                () = is_cancelled.wait_for(|it| *it).map(drop) => Err(error),
                opened = opening.fuse() => opened,
            }
        })
    }
}

async fn open<T>(options: ConfigBuilder<T>) -> Result<Config<T>>
where
    T: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    let ConfigBuilder { client, key, default, checks, kept, label, in_outage, .. } = options;
    if kept > KEPT_MAX {
        let detail = format!("keep({kept}): a configuration keeps at most {KEPT_MAX} values");
        return Err(Reason::BadOption { detail }.into());
    }
    let history = Arc::new(ValueHistory::new(&client, &key, kept));
    let rules = Arc::new(ValueRules::new(key, checks, options.denies_unknown));
    rules.run_checks(&default, "the default")?;
    let (default, meters) = (Arc::new(default), ConfigMeters::new(label));
    let updater = ValueUpdater::new(default.clone(), Revision::from(0), meters.clone());
    let reload =
        Reload { client: client.clone(), rules: rules.clone(), history: history.clone(), default };
    let opened = select_biased! {
        opened = reload.read_group(&updater, in_outage).fuse() => Some(opened?),
        () = reload.open_without_group(&updater, in_outage).fuse() => None,
    };
    updater.set_provisional(opened.is_none());
    let own_client = client.clone();
    let local = LocalValue::updated_by(&client, updater, async move |updater| {
        select_biased! {
            () = updater.run_to_end(reload.follow(opened, &updater)).fuse() => {}
            never = reload.history.copy_in_background().fuse() => match never {},
            never = updater.sample_staleness(&own_client).fuse() => match never {},
        }
    });
    Ok(Config { local, rules, history, meters })
}

/// Writes the default if the key does not exist. Returns the error of a write that failed but does not prevent reading.
async fn store_default<T: Serialize>(
    client: &Client,
    rules: &ValueRules<T>,
    history: &ValueHistory,
    default: &T,
) -> Result<Option<Error>> {
    if client.get(&rules.key).await?.is_some() {
        return Ok(None);
    }
    let stored = match rules.to_stored(default) {
        Ok((stored, _)) => stored,
        // JSON cannot represent `default` at all, for example because it is a map with structs as keys.
        Err(error) if !Codec::Json.can_write(default) => return Err(error),
        Err(error) => return Ok(Some(error)),
    };
    let written = match client.put_if_absent(&rules.key, stored.clone()).await {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(Some(error)),
        written => written?,
    };
    if let Some(revision) = written {
        history.remember(revision, revision, &stored);
        history.copy_now().await;
    }
    Ok(None)
}

/// Turns what is stored under the key into the local value.
struct Reload<T> {
    client: Client,
    rules: Arc<ValueRules<T>>,
    history: Arc<ValueHistory>,
    default: Arc<T>,
}

/// The watch of the key, and the revision of the key's last write if it exists.
type KeyPosition = (RangeWatch, Option<Revision>);

impl<T: Serialize + Send + Sync + 'static> Reload<T> {
    /// Stores the default if necessary, and puts the group's value into effect.
    fn read_group<'a>(
        &'a self,
        updater: &'a ValueUpdater<T>,
        in_outage: InOutage,
    ) -> BoxFuture<'a, Result<KeyPosition>> {
        Box::pin(async move {
            let mut pauses = Backoff::outage();
            loop {
                match self.read_once(updater).await {
                    Err(error) if in_outage != InOutage::Fail && error.is_retryable() => {
                        report_retry(&self.client, &error);
                    }
                    // No caller could try again, so wait as a watch does.
                    Err(error) if updater.is_provisional() && !self.client.is_final(&error) => {
                        self.client.warn("a configuration cannot be read, and stays stale", error);
                        self.client.sleep(REFUSAL_PAUSE).await;
                    }
                    read => return read,
                }
                self.client.sleep(pauses.next()).await;
            }
        })
    }

    async fn read_once(&self, updater: &ValueUpdater<T>) -> Result<KeyPosition> {
        let Self { client, rules, history, default } = self;
        history.refuse_long_key().await?;
        let unstored = store_default(client, rules, history, default).await?;
        let (range, entries, read_at) = RangeWatch::open(client, KeyRange::key(&rules.key)).await?;
        match entries.first() {
            Some(entry) => self.begin_with(entry, read_at, updater).await?,
            None => {
                updater.take_effect(default.clone(), ValueOrigin::of_default(read_at));
                unstored.into_iter().for_each(|error| updater.report_unstored_default(error));
            }
        }
        Ok((range, entries.first().map(|entry| entry.mod_revision)))
    }

    /// Completes when `in_outage` allows the configuration to open with its present value.
    async fn open_without_group(&self, updater: &ValueUpdater<T>, in_outage: InOutage) {
        if in_outage == InOutage::Fail {
            return pending().await;
        }
        self.client.sleep(OUTAGE_AFTER).await;
        while self.client.ended().is_none() {
            let read = self.client.get(&self.rules.key).consistency(Consistency::Serializable);
            if let Ok(Some(entry)) = read.timeout(COPY_TIME).await
                && let Ok(Ok(decoded)) = self.decode_in_background(&entry).await
            {
                return self.put_into_effect(&entry, decoded, entry.mod_revision, updater);
            }
            if in_outage == InOutage::TakeCopyOrDefault {
                return;
            }
            self.client.sleep(COPY_TIME).await;
        }
        pending().await
    }

    /// Keeps the value current, and returns the error that has ended that. Without `opened`, first
    /// waits for the group. The member's copy replaces the default meanwhile.
    async fn follow(&self, opened: Option<KeyPosition>, updater: &ValueUpdater<T>) -> Error {
        let opened = match opened {
            Some(opened) => Ok(opened),
            None => select_biased! {
                opened = self.read_group(updater, InOutage::TakeCopy).fuse() => opened,
                never = self.open_without_group(updater, InOutage::TakeCopy).then(|()| pending()) => never,
            },
        };
        updater.set_provisional(false);
        match opened {
            Ok((range, seen)) => self.keep_current(range, seen, updater).await,
            Err(error) => error,
        }
    }

    /// Puts the stored value into effect, or else the newest earlier value that is good.
    async fn begin_with(
        &self,
        entry: &KeyValue,
        read_at: Revision,
        updater: &ValueUpdater<T>,
    ) -> Result<()> {
        // This normally runs in the application's task. After an outage it runs on the thread
        // that renews sessions, which a slow check must not block.
        let decoded = match updater.is_provisional() {
            true => self.decode_in_background(entry).await?,
            false => self.rules.decode_stored(&entry.value),
        };
        let Err(error) = decoded.map(|value| self.adopt(entry, value, read_at, updater)) else {
            return Ok(());
        };
        let accept = |stored: &[u8]| self.rules.decode_stored(stored);
        if let Some(good) = self.history.newest_before(entry, accept).await? {
            self.history.remember(good.revision, entry.create_revision, &good.stored);
            let earlier =
                KeyValue { mod_revision: good.revision, value: good.stored, ..entry.clone() };
            self.put_into_effect(&earlier, good.value, read_at, updater);
        }
        updater.report_refusal(error, read_at);
        Ok(())
    }

    /// Applies each change of the key to the local value, until the watch fails permanently. Returns that error. `seen`
    /// is the revision of the key's last write, if the key exists.
    async fn keep_current(
        &self,
        mut range: RangeWatch,
        mut seen: Option<Revision>,
        updater: &ValueUpdater<T>,
    ) -> Error {
        loop {
            let (entry, known_at) = match range.next().await {
                Ok(RangeUpdate::Reread(mut entries, read_at)) => (entries.pop(), read_at),
                Ok(RangeUpdate::Changes(mut changes)) => match changes.events.pop() {
                    Some(Event::Put { kv, .. }) => (Some(kv), changes.revision),
                    Some(Event::Delete { .. }) => (None, changes.revision),
                    None => continue,
                },
                Err(error) => return error,
            };
            // A read after a compaction can return the same value again, whose refusal must not count twice.
            let written = entry.as_ref().map(|entry| entry.mod_revision);
            if std::mem::replace(&mut seen, written) == written && updater.is_refusing() {
                continue;
            }
            let Some(entry) = entry else {
                updater.take_effect(self.default.clone(), ValueOrigin::of_default(known_at));
                continue;
            };
            match self.decode_in_background(&entry).await {
                Ok(Ok(value)) => self.adopt(&entry, value, known_at, updater),
                Ok(Err(refusal)) => updater.report_refusal(refusal, known_at),
                Err(closed) => return closed,
            }
        }
    }

    /// Decodes and checks a value. The outer error means that the client has ended.
    async fn decode_in_background(&self, entry: &KeyValue) -> Result<Result<Decoded<T>>> {
        let rules = Arc::clone(&self.rules);
        let stored = entry.value.clone();
        let decode = move || rules.decode_stored(&stored);
        if self.rules.is_slow_for(&entry.value) {
            self.client.run_blocking(decode).await
        } else {
            Ok(decode())
        }
    }

    /// Puts `value`, the good value of `entry`, into the history and into effect.
    fn adopt(
        &self,
        entry: &KeyValue,
        value: Decoded<T>,
        known_at: Revision,
        updater: &ValueUpdater<T>,
    ) {
        // The application may ask for the history as soon as it sees the value, so this comes first.
        self.history.remember(entry.mod_revision, entry.create_revision, &entry.value);
        self.put_into_effect(entry, value, known_at, updater);
    }

    fn put_into_effect(
        &self,
        entry: &KeyValue,
        Decoded { value, unknown }: Decoded<T>,
        known_at: Revision,
        updater: &ValueUpdater<T>,
    ) {
        let origin = ValueOrigin::of_write(entry.mod_revision, &entry.value, known_at);
        if updater.take_effect(Arc::new(value), origin)
            && let Some(fields) = unknown
        {
            let key = &self.rules.key;
            tracing::warn!(key, fields, "a configuration has unknown fields, which have no effect");
        }
    }
}
