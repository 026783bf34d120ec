//! Turns SIGTERM and SIGINT into a stop, and a further SIGINT into the end of the shutdown's waits.
//! On Windows, the events of the console take their place.
//!
//! tokio never removes its signal handlers, and the drop of its runtime waits for each blocked
//! thread. So no signal would end a process whose work still blocks after the service has ended.
//! [`outlast_blocked_work`] lets a signal end the process only in that case, because a program
//! that keeps its runtime may handle the signals itself.

use super::handle::App;
use crate::error::{Error, Reason, Result};
use futures::stream::{BoxStream, poll_fn};
use futures::{FutureExt, StreamExt, select_biased};
use std::time::Duration;
use std::{io, thread};
use tokio::runtime::{Builder, Handle};
use tokio::time::sleep;

/// Signals within this time count as one. A wrapper such as `timeout` passes on a Ctrl-C that the
/// terminal has already sent to this process.
const ECHO_TIME: Duration = Duration::from_millis(100);

/// The pause between two checks of work that has outlasted its service.
const CHECK_EVERY: Duration = Duration::from_millis(100);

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
            () = wait_for_echoes(&app).fuse() => {}
        }
        self.interrupt.next().await;
        let text = "a second Ctrl-C has cut the shutdown short, which counts as a crash";
        let error = Error::new(Reason::Closed).worded(text.to_owned());
        app.0.lifecycle.failure.get_or_init(|| error).clone()
    }
}

/// Waits on the member's timer, because the application's timers stand still if work blocks the
/// only worker thread. The member's timer ends early if the member has shut down.
async fn wait_for_echoes(app: &App) {
    let own_timer = sleep(ECHO_TIME);
    app.client().sleep(ECHO_TIME).await;
    if app.client().ended().is_some() {
        own_timer.await;
    }
}

/// If work still runs after the end of its service, starts a thread that lasts as long as the work.
pub(super) fn outlast_blocked_work(app: &App) {
    if running_work(app).is_empty() {
        return;
    }
    let app = app.clone();
    let watch = move || {
        let Ok(runtime) = Builder::new_current_thread().enable_all().build() else { return };
        runtime.block_on(async {
            select_biased! {
                () = until_work_ends(&app).fuse() => {}
                () = exit_at_signal(&app).fuse() => {}
            }
        });
    };
    // If the system refuses the thread, only SIGKILL ends the process.
    _ = thread::Builder::new().name("quorate-signals".to_owned()).spawn(watch);
}

fn running_work(app: &App) -> Vec<String> {
    app.0.work.added_within(Duration::MAX)
}

async fn until_work_ends(app: &App) {
    while !running_work(app).is_empty() {
        sleep(CHECK_EVERY).await;
    }
}

/// Ends the process at the first signal after the drop of the application's runtime has begun.
async fn exit_at_signal(app: &App) {
    while !is_shut_down(&app.0.runtime) {
        sleep(CHECK_EVERY).await;
    }
    // The runtime needs a moment to drop work that does not block.
    sleep(CHECK_EVERY).await;
    let Ok(mut signals) = StopSignals::listen() else { return };
    let work = running_work(app).join(", ");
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
    if !running_work(app).is_empty() {
        std::process::exit(exit_code);
    }
}

/// A runtime cancels each new blocking task from the beginning of its drop on.
fn is_shut_down(runtime: &Handle) -> bool {
    runtime.spawn_blocking(|| ()).now_or_never().is_some_and(|ended| ended.is_err())
}
