//! Turns SIGTERM and SIGINT into a stop, and a further SIGINT into the end of the shutdown's waits.
//! On Windows, the events of the console take their place.
//!
//! tokio never removes its signal handlers, and the drop of its runtime waits for each blocked
//! thread. So no signal would end a process whose work still blocks after the service has ended.
//! [`outlast_blocked_work`] lets a signal end the process only in that case, because a program
//! that keeps its runtime may handle the signals itself.

use super::handle::App;
use super::own_thread::OwnerGone;
use crate::error::{Error, Reason, Result};
use futures::stream::{BoxStream, poll_fn};
use futures::{FutureExt, StreamExt, select_biased};
use std::time::Duration;
use std::{io, thread};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

/// Signals within this time count as one. A wrapper such as `timeout` passes on a Ctrl-C that the
/// terminal has already sent to this process.
const ECHO_TIME: Duration = Duration::from_millis(100);

/// The pause between two checks of work that has outlasted its service.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The owner of a service counts as blocked if it has not noticed the end after this time.
const RETURN_TIME: Duration = Duration::from_secs(1);

/// The exit codes with which a shell reports a process that SIGINT or SIGTERM has ended.
const EXIT_AT_INTERRUPT: i32 = 130;
const EXIT_AT_TERMINATE: i32 = 143;

pub(super) struct StopSignals {
    terminate: BoxStream<'static, ()>,
    interrupt: BoxStream<'static, ()>,
}

impl StopSignals {
    pub(super) fn listen() -> Result<Self> {
        let reason = || Reason::BadOption { detail: "cannot handle signals".to_owned() };
        Self::of_system().map_err(|error| Error::new(reason()).because(error))
    }

    #[cfg(unix)]
    fn of_system() -> io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        Ok(Self {
            terminate: poll_fn(move |context| terminate.poll_recv(context)).boxed(),
            interrupt: poll_fn(move |context| interrupt.poll_recv(context)).boxed(),
        })
    }

    #[cfg(windows)]
    fn of_system() -> io::Result<Self> {
        use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};
        let mut at_break = ctrl_break()?;
        let mut at_close = ctrl_close()?;
        let mut at_shutdown = ctrl_shutdown()?;
        let mut interrupt = ctrl_c()?;
        let terminate = futures::stream::select_all([
            poll_fn(move |context| at_break.poll_recv(context)).boxed(),
            poll_fn(move |context| at_close.poll_recv(context)).boxed(),
            poll_fn(move |context| at_shutdown.poll_recv(context)).boxed(),
        ]);
        Ok(Self {
            terminate: terminate.boxed(),
            interrupt: poll_fn(move |context| interrupt.poll_recv(context)).boxed(),
        })
    }

    /// Waits for a signal, and returns its exit code.
    async fn next(&mut self) -> i32 {
        select_biased! {
            _ = self.terminate.next().fuse() => EXIT_AT_TERMINATE,
            _ = self.interrupt.next().fuse() => EXIT_AT_INTERRUPT,
        }
    }

    /// Stops the service at the first signal, and returns at a further SIGINT.
    pub(super) async fn until_repeated(mut self, app: App) -> Error {
        self.next().await;
        app.stop();
        select_biased! {
            () = async { while self.interrupt.next().await.is_some() {} }.fuse() => {}
            () = sleep(ECHO_TIME).fuse() => {}
        }
        self.interrupt.next().await;
        let text = "a second Ctrl-C has cut the shutdown short, which counts as a crash";
        let error = Error::new(Reason::Closed).worded(text.to_owned());
        app.0.lifecycle.failure.get_or_init(|| error).clone()
    }
}

/// Lasts as long as work still runs after the end of its service.
pub(super) async fn outlast_blocked_work(app: App, owner_gone: OwnerGone) {
    let until_work_ends = async {
        _ = owner_gone.clone().await;
        while !running_work(&app).is_empty() {
            sleep(CHECK_EVERY).await;
        }
    };
    select_biased! {
        () = until_work_ends.fuse() => {}
        () = exit_at_signal(&app, owner_gone.clone()).fuse() => {}
    }
}

fn running_work(app: &App) -> Vec<String> {
    let mut work = app.0.work.running(|_| true);
    if !app.0.locked_work.is_closed() {
        work.push("work under a lock".to_owned());
    }
    work
}

/// Ends the process at the first signal that the program cannot handle any more.
async fn exit_at_signal(app: &App, mut owner_gone: OwnerGone) {
    // The service has ended, so `run` returns at once unless its thread is blocked.
    let is_owner_blocked = timeout(RETURN_TIME, &mut owner_gone).await.is_err();
    while !is_owner_blocked && !is_shut_down(&app.0.runtime) {
        sleep(CHECK_EVERY).await;
    }
    let blocked_work = || {
        let work = running_work(app).join(", ");
        let is_blocked = is_owner_blocked && owner_gone.clone().now_or_never().is_none();
        if work.is_empty() && is_blocked { "the application".to_owned() } else { work }
    };
    // The runtime needs a moment to drop work that does not block.
    sleep(CHECK_EVERY).await;
    let Ok(mut signals) = StopSignals::listen() else { return };
    let work = blocked_work();
    if work.is_empty() {
        return;
    }
    // Warn from another thread. The blocked work may hold the lock of the log subscriber, and this
    // thread still has to receive the signal.
    let warn = move || {
        tracing::warn!(
            work,
            "the process cannot end, because work blocks a thread: Ctrl-C ends it"
        );
    };
    _ = thread::Builder::new().name("quorate-warn".to_owned()).spawn(warn);
    let exit_code = signals.next().await;
    if !blocked_work().is_empty() {
        std::process::exit(exit_code);
    }
}

/// A runtime cancels each new blocking task from the beginning of its drop on.
fn is_shut_down(runtime: &Handle) -> bool {
    runtime.spawn_blocking(|| ()).now_or_never().is_some_and(|ended| ended.is_err())
}
