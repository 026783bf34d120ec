//! `quorate::testing` under the limit of open files that macOS gives a terminal.

use crate::kit::alone::is_alone;
use crate::kit::os::limit_open_files;
use quorate::testing::{self, Group};
use quorate::{App, AppBuilder, Result};
use std::sync::Barrier;

const TESTS: usize = 10;

/// Runs `test` on ten threads at once, as `cargo test` does on ten cores.
fn run_at_once(test: impl AsyncFn() + Sync) {
    limit_open_files(256);
    let start = Barrier::new(TESTS);
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        start.wait();
        runtime.unwrap().block_on(test());
    };
    std::thread::scope(|scope| {
        for _ in 0..TESTS {
            scope.spawn(run);
        }
    });
}

async fn service(_: usize, builder: AppBuilder) -> Result<()> {
    let main = async |app: App| {
        app.stopping().await;
        Result::<()>::Ok(())
    };
    builder.run(main).await
}

#[test]
fn ten_rolling_updates_pass_with_256_descriptors() {
    if is_alone("open_files::ten_rolling_updates_pass_with_256_descriptors") {
        run_at_once(async || {
            let group = Group::builder(3).start_service(service).await.unwrap();
            group.on(0, async |client| client.put("key", "kept").await).await.unwrap();
            let new = group.rolling_update(service).await.unwrap();
            let found = group.on(new[0], async |client| client.get("key").await).await;
            assert_eq!(found.unwrap().unwrap().value, "kept");
        });
    }
}

#[test]
fn ten_solo_apps_run_with_256_descriptors() {
    if is_alone("open_files::ten_solo_apps_run_with_256_descriptors") {
        let started = Barrier::new(TESTS);
        run_at_once(async || {
            let app = testing::app().await;
            started.wait();
            app.unwrap().client().put("key", "value").await.unwrap();
        });
    }
}
