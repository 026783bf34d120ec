//! Polls for a condition, and fails the test after [`PATIENCE`].

use std::fmt::Display;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a test waits for a condition. Much longer than normal, for busy machines.
pub const PATIENCE: Duration = Duration::from_secs(90);

/// The result of one check: a `bool`, an `Option`, or a `Result` whose error describes the state.
pub trait Condition {
    type Value;

    fn into_result(self) -> Result<Self::Value, String>;
}

impl Condition for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Condition for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Display> Condition for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| format!("; last: {error}"))
    }
}

/// Blocks the thread until `check` succeeds.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "another thread or process has the state")]
pub fn wait_for<C: Condition>(what: &str, mut check: impl FnMut() -> C) -> C::Value {
    let began = Instant::now();
    loop {
        match check().into_result() {
            Ok(value) => return value,
            Err(last) => std::thread::sleep(pause(began, what, &last)),
        }
    }
}

/// Waits until `check` succeeds.
pub async fn until<C: Condition>(what: &str, mut check: impl FnMut() -> C) -> C::Value {
    let began = Instant::now();
    loop {
        let last = match check().into_result() {
            Ok(value) => return value,
            Err(last) => last,
        };
        sleep(pause(began, what, &last)).await;
    }
}

/// Like [`until`], for a check that is asynchronous.
pub async fn eventually<C: Condition>(what: &str, mut check: impl AsyncFnMut() -> C) -> C::Value {
    let began = Instant::now();
    loop {
        let last = match timeout(PATIENCE, check()).await.expect(what).into_result() {
            Ok(value) => return value,
            Err(last) => last,
        };
        sleep(pause(began, what, &last)).await;
    }
}

/// The pause grows with the wait: a short wait ends promptly, and a long one costs few checks.
#[track_caller]
fn pause(began: Instant, what: &str, last: &str) -> Duration {
    assert!(began.elapsed() < PATIENCE, "still waiting: {what}{last}");
    (began.elapsed() / 16).clamp(Duration::from_millis(2), Duration::from_millis(25))
}
