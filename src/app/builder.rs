//! The options of a service.

use super::handle::{App, AppSettings};
use super::lifecycle::{EntryPoint, START};
use crate::client::ClientBuilder;
use crate::error::Result;
use crate::node::{NodeOptions, StartMode};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A builder that sets the options of an [`App`], and starts it. Made by [`App::from_env`].
#[must_use = "the service starts only with `run` or `start`"]
pub struct AppBuilder {
    pub(super) start: AppStart,
    pub(super) options: NodeOptions,
    pub(super) settings: AppSettings,
    /// The temporary directory of a test, which is dropped after the service has ended.
    pub(crate) dir: Option<Box<dyn Send>>,
    pub(super) handles_signals: bool,
    pub(super) stops: Vec<BoxFuture<'static, ()>>,
    /// Gives a test group the handle of the running service.
    pub(crate) opened: Arc<OnceLock<App>>,
}

/// Where the participant of a service comes from.
pub(super) enum AppStart {
    Mode(StartMode),
    #[cfg(feature = "testing")]
    TestReplica(BoxFuture<'static, Result<crate::replica::Replica>>),
}

/// # Starting
///
/// Each function returns an [`AppBuilder`], whose [`run`](AppBuilder::run) or
/// [`start`](AppBuilder::start) starts the service.
impl App {
    /// Returns a builder for a service that is configured by the [`QUORATE_`
    /// variables](crate::_docs::options). They say whether this process runs alone, as a replica,
    /// as a fixed member or as a remote client. `service` is the default name of the data
    /// directory, and of a group of replicas. A `QUORATE_GROUP_NAME` that differs from it founds a
    /// new group only if `QUORATE_NEW_GROUP` has the same value.
    ///
    /// # Errors
    ///
    /// [`BadOption`](crate::Reason::BadOption) if a variable is wrong, or if none says how to
    /// start. Its message lists the ways to start. Without the feature `node` the only way is
    /// `QUORATE_ENDPOINTS`, and a variable that asks for a member is an error.
    pub fn from_env(service: &str) -> Result<AppBuilder> {
        Self::from_vars(service, std::env::vars_os())
    }

    /// Returns a builder like [`from_env`](Self::from_env), from these variables in place of the
    /// environment.
    ///
    /// # Errors
    ///
    /// As for `from_env`.
    pub fn from_vars<N: AsRef<OsStr>, V: AsRef<OsStr>>(
        service: &str,
        variables: impl IntoIterator<Item = (N, V)>,
    ) -> Result<AppBuilder> {
        let owned = |(name, value): (N, V)| (name.as_ref().to_owned(), value.as_ref().to_owned());
        let variables: Vec<_> = variables.into_iter().map(owned).collect();
        let options = NodeOptions::from_vars("QUORATE_", variables.iter().cloned())?;
        AppBuilder::of_options(service, options, &variables)
    }

    /// Returns a builder like [`from_env`](Self::from_env), with options from the service's own
    /// settings. It reads no variable, and fills in the same defaults.
    ///
    /// ```
    /// # fn f(anchor: impl quorate::anchor::Anchor, secret: &str) -> quorate::Result<()> {
    /// let mut options = quorate::NodeOptions::default().with_anchor(anchor);
    /// options.secret = Some(secret.into());
    /// let builder = quorate::App::from_options("billing", options)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// As for `from_env`.
    #[cfg(feature = "node")]
    pub fn from_options(service: &str, options: NodeOptions) -> Result<AppBuilder> {
        AppBuilder::of_options(service, options, &[])
    }

    /// Returns a builder for a service that is a remote client of a group that runs elsewhere. It
    /// reads no variable.
    pub fn from_client(client: ClientBuilder) -> AppBuilder {
        AppBuilder::new(AppStart::Mode(StartMode::Remote(Box::new(client))))
    }
}

impl AppBuilder {
    #[cfg(feature = "testing")]
    pub(crate) fn of_test_replica(
        open: BoxFuture<'static, Result<crate::replica::Replica>>,
    ) -> Self {
        Self::new(AppStart::TestReplica(open))
    }

    fn new(start: AppStart) -> Self {
        let settings = AppSettings {
            address: OnceLock::new(),
            time_to_live: Duration::from_secs(5),
            stop_within: None,
            gives_up_when_frozen: false,
            is_solo: false,
            entry: START,
        };
        Self {
            start,
            settings,
            handles_signals: false,
            stops: Vec::new(),
            opened: Arc::default(),
            options: NodeOptions::default(),
            dir: None,
        }
    }

    fn of_options(
        service: &str,
        mut options: NodeOptions,
        variables: &[(OsString, OsString)],
    ) -> Result<Self> {
        let mode = StartMode::choose(service, &mut options, variables)?;
        Ok(Self { options, ..Self::new(AppStart::Mode(mode)) })
    }

    /// Completes the settings for the start. The times in the options override the program's.
    pub(super) fn settled(mut self, entry: EntryPoint) -> Self {
        let Self { options, settings, .. } = &mut self;
        settings.entry = entry;
        settings.is_solo = options.solo;
        settings.time_to_live = options.time_to_live.unwrap_or(settings.time_to_live);
        settings.stop_within = options.stop_within.or(settings.stop_within);
        self
    }

    /// Stops the service at SIGTERM and SIGINT (Ctrl-C). From [`run`](Self::run) on, these signals
    /// no longer end the process by themselves. A further Ctrl-C cuts the shutdown short. In a
    /// test group this option has no effect. On Windows, Ctrl-Break, the closing of the console
    /// and the shutdown of the system take the place of SIGTERM.
    ///
    /// If supervised work still blocks a thread when `main` returns, tokio waits for that thread.
    /// A further SIGINT or SIGTERM then ends the process, with the exit code 130 or 143.
    pub fn stop_on_signals(mut self) -> Self {
        self.handles_signals = true;
        self
    }

    /// Sets the function that opens the [anchor](crate::_docs::anchor) which `QUORATE_ANCHOR`
    /// names. Pass `quorate_anchors::open`.
    #[cfg(feature = "node")]
    pub fn anchors(mut self, open: crate::anchor::OpenAnchor) -> Self {
        self.options = self.options.anchors(open);
        self
    }

    /// Stops the service when `stop` completes.
    pub fn stop_on(mut self, stop: impl Future + Send + 'static) -> Self {
        self.stops.push(stop.map(drop).boxed());
        self
    }

    /// Sets the grace period for which the application and its work may go on after the request to
    /// stop. They are then dropped. By default a run of a job and [work under a
    /// lock](App::with_lock) get 15 s, and all else gets 5 s. The same limit applies to the work of
    /// a shard that moves.
    /// `QUORATE_STOP_WITHIN` overrides it.
    pub fn stop_within(mut self, time: Duration) -> Self {
        self.settings.stop_within = Some(time);
        self
    }

    /// Sets the address at which other processes reach the application, such as that of its HTTP
    /// server. They get it as [`Owner::At`](super::Owner::At), so it has to differ between
    /// processes. The default is only a name: `member-<id>` for a fixed member or a process that is
    /// alone, and otherwise `<host>:<process id>`.
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.settings.address = address.into().into();
        self
    }

    /// Sets the time to live of this process's session: if the process is killed, others get its
    /// locks and its work after that time. The default is 5 s.
    /// A time below five heartbeats of the group is raised to that.
    /// `QUORATE_TIME_TO_LIVE` overrides it.
    pub fn time_to_live(mut self, time: Duration) -> Self {
        self.settings.time_to_live = time;
        self
    }

    /// Ends all sessions of this process when the application is [frozen](App::liveness), so that
    /// its locks and its work pass on. **Work that blocks its thread then runs beside its
    /// successor**, so use this only if all work is fenced.
    pub fn give_up_when_frozen(mut self) -> Self {
        self.settings.gives_up_when_frozen = true;
        self
    }
}

impl fmt::Debug for AppBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AppBuilder").field("settings", &self.settings).finish_non_exhaustive()
    }
}
