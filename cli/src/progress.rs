//! Shows the progress of long work on the standard error, if that is a terminal.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(100);

/// For work of unknown length. Like the other bars, it disappears when it is dropped.
pub(crate) fn spinner(what: impl Into<String>) -> ProgressBar {
    start(what.into(), "{spinner} {prefix} {msg} ({elapsed})")
}

/// For a number of bytes whose total is unknown.
pub(crate) fn bytes(what: impl Into<String>) -> ProgressBar {
    start(what.into(), "{spinner} {prefix} {bytes}, {bytes_per_sec} ({elapsed})")
}

/// For work whose length the caller sets.
pub(crate) fn bar(what: impl Into<String>) -> ProgressBar {
    start(what.into(), "{prefix} [{bar:24}] {percent}% {msg} ({elapsed})")
}

fn start(what: String, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the templates are constants");
    let bar = ProgressBar::no_length()
        .with_style(style.progress_chars("=> "))
        .with_prefix(what)
        .with_finish(ProgressFinish::AndClear);
    if !bar.is_hidden() {
        bar.enable_steady_tick(TICK);
    }
    bar
}

/// Runs `work`, and meanwhile calls `update` a few times a second if the bar is visible.
pub(crate) async fn track<T>(
    bar: &ProgressBar,
    work: impl IntoFuture<Output = T>,
    mut update: impl AsyncFnMut(),
) -> T {
    let updates = async {
        while !bar.is_hidden() {
            update().await;
            tokio::time::sleep(TICK * 2).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        done = work.into_future() => done,
        never = updates => never,
    }
}
