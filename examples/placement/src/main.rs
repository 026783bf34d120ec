//! A table of tenants on three members without a database.
//!
//! `cargo run -p quorate-example-placement` starts the members and a worker as processes, uses
//! their HTTP API, and upgrades them to a second release. It ends after about twenty seconds.
//!
//! | file | what it shows |
//! |---|---|
//! | `service.rs` | pages, ETags, trials that expire, an index, and a leader that places tenants |
//! | `worker.rs` | a remote client that follows the changes, and resumes from its cursor |
//! | `release_1.rs`, `release_2.rs` | the record's type, before and after a new field and variant |
//! | `tour.rs` | starts the processes, and checks their answers |

#![expect(clippy::duplicate_mod, reason = "both releases compile the same service")]

mod release_1;
mod release_2;
mod tour;

use anyhow::{Result, bail};
use quorate::App;

fn main() -> Result<()> {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => tour::run(),
        [role, release] => run_process(role, release),
        _ => bail!("pass no arguments, or `member` or `worker`, and the release 1 or 2"),
    }
}

#[tokio::main]
async fn run_process(role: &str, release: &str) -> Result<()> {
    let app = App::from_env("placement")?.stop_on_signals();
    match (role, release) {
        ("member", "1") => app.run(release_1::service::run).await?,
        ("member", "2") => app.run(release_2::service::run).await?,
        ("worker", "1") => app.run(release_1::worker::run).await?,
        ("worker", "2") => app.run(release_2::worker::run).await?,
        _ => bail!("there is no {role} of release {release}"),
    }
    Ok(())
}
