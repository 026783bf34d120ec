//! The lines that a process exchanges with its test.

use std::io::Write;
use tokio::sync::mpsc;

pub(crate) fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    // The pipe is closed when the test has ended. Then this process ends too.
    if out.write_all(format!("{line}\n").as_bytes()).and_then(|()| out.flush()).is_err() {
        std::process::exit(1);
    }
}

/// Reads the orders from standard input.
pub(crate) fn orders() -> mpsc::Receiver<String> {
    let (orders, received) = mpsc::channel(1);
    std::thread::spawn(move || {
        for order in std::io::stdin().lines().map_while(std::io::Result::ok) {
            if orders.blocking_send(order).is_err() {
                return;
            }
        }
        // The test has ended, so this process ends too.
        std::process::exit(1);
    });
    received
}
