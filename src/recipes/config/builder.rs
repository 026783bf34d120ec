//! The options of a configuration, and the start of the task that keeps its value current.

use super::handle::Config;
use super::history::ValueHistory;
use super::local::{ConfigMetrics, LocalValue, ValueUpdater};
use super::open_configs::{ConfigRow, OpenConfigs, is_in_work};
use super::reload::{InOutage, Patience, Reload};
use super::rules::{ValueCheck, ValueRules};
use crate::client::Client;
use crate::error::{Error, Reason, Result};
use crate::types::Revision;
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, select_biased};
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::{self, Display};
use std::sync::Arc;

const KEPT_BY_DEFAULT: usize = 20;
/// Each reader lists the keys of the history after each change, so the history has to be short.
const KEPT_MAX: usize = 100;

/// # Recipe: configuration
impl Client {
    /// Opens a shared configuration: the value under `key`, which every process reads locally.
    /// While the key does not exist, the value is `default`. The default is not stored, so a later
    /// release of your program can have another one.
    ///
    /// This call writes no key. [`config_with`](Self::config_with) adds a check and a history, so
    /// that a process that starts while a bad value is stored takes the last known good value.
    ///
    /// # Errors
    ///
    /// [`ValueRefused`](crate::Reason::ValueRefused) if the stored value does not decode as a `T`,
    /// or the error of the group if it does not answer in time, or refuses a request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn config<T>(&self, key: impl AsRef<str>, default: T) -> Result<Config<T>>
    where
        T: Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        self.config_with(key, default).keep(0).await
    }

    /// Opens a shared configuration like [`config`](Self::config), with [validation](ConfigBuilder::validate) and a
    /// [history](Config::history) of the last 20 valid values. No process then uses a wrong setting, not even one that
    /// starts while that setting is stored.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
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
    /// - A process that starts while a refused value is stored takes the newest earlier value that passes its check. It
    ///   looks in the revisions that the group has not compacted, and then in the history.
    ///
    /// # Errors
    ///
    /// - The error of the group, as for [`config`](Self::config).
    /// - [`ValueRefused`](crate::Reason::ValueRefused) if `default` fails the check, or if the key
    ///   has had no good value since it was created. See
    ///   [`allow_fallback`](ConfigBuilder::allow_fallback).
    /// - [`BadOption`](crate::Reason::BadOption) if [`keep`](ConfigBuilder::keep) is above 100, or if `key` is too long
    ///   to be a part of the keys of the history.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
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
            service: None,
            allows_fallback: false,
            is_for_work: false,
        }
    }
}

/// A builder that sets the options of a [`Config`]. Awaiting it opens the configuration. Made by
/// [`Client::config_with`].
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
    /// `Shared` keeps the builder `Sync`.
    cancel: Option<Shared<BoxFuture<'static, Error>>>,
    service: Option<Arc<OpenConfigs>>,
    allows_fallback: bool,
    /// Whether supervised work opens the configuration, and may use it at once.
    is_for_work: bool,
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
    /// After a change of the key, the check runs on a thread for blocking work.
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
    /// refuses each value that has a field of the new one. The check is slow: for each
    /// field that `T` does not write back, it decodes the value once more.
    pub fn deny_unknown_fields(mut self) -> Self {
        self.denies_unknown = true;
        self
    }

    /// Sets how many good values the [history](Config::history) keeps: 20 by default, and 100 at most. Give all
    /// processes the same number, because each one that adds a value deletes those beyond its own number.
    ///
    /// With 0 this process adds nothing to the history, and does not report its default, which suits a secret.
    /// It then cannot start during a bad value.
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
    /// after two seconds, it takes the value from the data of the member that serves this client, or the default
    /// if the key is not set there. The value [is stale](Config::is_stale) until the group answers.
    /// Without a good value there, opening waits for the group without a limit.
    pub fn open_in_outage(mut self) -> Self {
        self.in_outage = self.in_outage.max(InOutage::TakeStale);
        self
    }

    /// Lets the configuration open in an outage like [`open_in_outage`](Self::open_in_outage), but
    /// falls back to its default after three seconds if it finds no valid stored value. This
    /// process then differs from those that have the stored value, until it gets that value. The
    /// work of an `App` waits for it.
    pub fn default_in_outage(mut self) -> Self {
        self.in_outage = InOutage::TakeStaleOrDefault;
        self
    }

    /// Lets a process open with its default or an outdated value if it refuses the stored one.
    /// Without it, that fails the call, or blocks an `App` during its start. Use it for a setting
    /// whose default is always safe.
    pub fn allow_fallback(mut self) -> Self {
        self.allows_fallback = true;
        self
    }

    pub(crate) fn of_service(mut self, configs: Arc<OpenConfigs>) -> Self {
        self.is_for_work = is_in_work();
        self.service = Some(configs);
        self
    }

    /// Makes opening fail as soon as `cancel` completes, with its error.
    pub(crate) fn unless(mut self, cancel: BoxFuture<'static, Error>) -> Self {
        self.cancel = Some(cancel.shared());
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
        let Some(mut cancel) = cancel else { return opening };
        Box::pin(async move {
            select_biased! {
                error = cancel => Err(error),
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
    let history = Arc::new(ValueHistory::new(&client, &key, kept, options.service.is_some()));
    let rules = Arc::new(ValueRules::new(key, checks, options.denies_unknown));
    rules.run_checks(&default, "the default")?;
    let default = Arc::new(default);
    let metrics = ConfigMetrics::new(&client.metric_store(), label);
    let patience = match &options.service {
        Some(service) if service.is_group_silent() => Patience::IN_KNOWN_OUTAGE,
        _ => Patience::USUAL,
    };
    let row = options.service.clone().map(|service| {
        let row = ConfigRow::new(service, &rules.key, options.allows_fallback, options.is_for_work);
        if kept > 0 {
            row.set_default(rules.reported_default(&default));
        }
        row
    });
    let needs_value = row.is_none() && !options.allows_fallback;
    let updater = ValueUpdater::new(default.clone(), Revision::from(0), metrics.clone(), row);
    let reload = Reload {
        client: client.clone(),
        rules: rules.clone(),
        history: history.clone(),
        default: default.clone(),
    };
    let opened = select_biased! {
        opened = reload.read_group(&updater, in_outage).fuse() => Some(opened?),
        () = reload.open_without_group(&updater, in_outage, patience).fuse() => None,
    };
    // A service decides in `admit`, where it can also wait for a correction.
    if needs_value && let Some(error) = updater.refusal_without_value() {
        let key = rules.key.escape_debug();
        let detail = format!(
            "the configuration {key} has no good value: {error}. Correct it with `quorate config \
             set {key}`, or delete the key to use the default"
        );
        return Err(Reason::ValueRefused { detail }.into());
    }
    updater.set_provisional(opened.is_none());
    let has_anchor = options.service.as_ref().is_some_and(|it| it.read_saved.is_some());
    let own_client = client.clone();
    let local = LocalValue::updated_by(&client, updater, async move |updater| {
        select_biased! {
            () = updater.run_to_end(reload.follow(opened, &updater)).fuse() => {}
            never = reload.history.append_in_background(has_anchor).fuse() => never,
            never = reload.follow_saved_state(&updater).fuse() => never,
            never = updater.sample_staleness(&own_client).fuse() => never,
        }
    });
    local.admit().await?;
    Ok(Config { local, rules, history, metrics, default, expiry: None })
}
