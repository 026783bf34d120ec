//! Signals after the end of a service whose work blocks a thread.
//!
//! Each test starts itself again, because a handler of signals would stay in the process.

use quorate::{App, AppBuilder, NodeOptions, Result};
use quorate_test_kit::{ChildProcess, Signal, wait_for};
use std::fmt::Debug;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// Only the child process has this variable.
const DIRECTORY: &str = "SIGNALLED_IN";
const BLOCKS: &str = "the work blocks";
const CANNOT_END: &str = "the process cannot end";

struct Service {
    process: ChildProcess,
    _dir: TempDir,
}

impl Service {
    /// Runs the current test in a child process, in which it calls `main`.
    fn spawn(main: fn(AppBuilder)) -> Self {
        if let Some(dir) = std::env::var_os(DIRECTORY) {
            print_warnings();
            let mut options = NodeOptions::default();
            options.solo = true;
            options.data_dir = Some(dir.into());
            let builder = App::from_options("test", options).unwrap();
            main(builder.stop_on_signals().stop_within(Duration::from_millis(100)));
            std::process::exit(0);
        }
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args([std::thread::current().name().unwrap(), "--exact", "--nocapture"]);
        command.env(DIRECTORY, dir.path().join("data"));
        let process = ChildProcess::with_log(&mut command, &dir.path().join("log"));
        Self { process, _dir: dir }
    }

    fn signal_after(&self, line: &str, signal: Signal) {
        wait_for(line, || self.process.log().contains(line));
        self.process.signal(signal);
    }

    fn exit_code(mut self) -> Option<i32> {
        wait_for("the process ends", || self.process.try_wait().unwrap()).code()
    }
}

struct WarningPrinter;

impl<S: tracing::Subscriber> Layer<S> for WarningPrinter {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        event.record(&mut |_: &Field, value: &dyn Debug| eprintln!("{value:?}"));
    }
}

fn print_warnings() {
    let subscriber = tracing_subscriber::registry().with(WarningPrinter).with(LevelFilter::WARN);
    tracing::subscriber::set_global_default(subscriber).unwrap();
}

fn runtime(workers: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(workers).enable_all().build().unwrap()
}

async fn block(app: App) -> Result<()> {
    app.spawn_leader("relay", (), async |(), _| -> Result<()> {
        eprintln!("{BLOCKS}");
        loop {
            std::thread::park();
        }
    });
    app.stopping().await;
    Ok(())
}

#[test]
fn ctrl_c_ends_a_process_whose_work_blocks_after_run_has_returned() {
    let service = Service::spawn(|builder| runtime(2).block_on(builder.run(block)).unwrap());
    service.signal_after(BLOCKS, Signal::INT);
    service.signal_after(CANNOT_END, Signal::INT);
    assert_eq!(service.exit_code(), Some(130));
}

#[test]
fn sigterm_ends_a_process_whose_work_blocks_after_its_shutdown() {
    let service = Service::spawn(|builder| {
        runtime(2).block_on(async {
            let app = builder.start().await.unwrap();
            block(app.clone()).await.unwrap();
            app.shutdown().await.unwrap();
        });
    });
    service.signal_after(BLOCKS, Signal::TERM);
    service.signal_after(CANNOT_END, Signal::TERM);
    assert_eq!(service.exit_code(), Some(143));
}

/// The first SIGTERM stops the service within its limits, and a further one ends the process.
fn assert_ends_at_second_sigterm(main: fn(AppBuilder)) {
    let service = Service::spawn(main);
    service.signal_after(BLOCKS, Signal::TERM);
    service.signal_after(CANNOT_END, Signal::TERM);
    assert_eq!(service.exit_code(), Some(143));
}

#[test]
fn run_returns_although_work_blocks_the_only_worker_thread() {
    assert_ends_at_second_sigterm(|builder| {
        let main = async |app: App| {
            block(app).await?;
            std::future::pending::<Result<()>>().await
        };
        runtime(1).block_on(builder.run(main)).unwrap();
    });
}

#[test]
fn shutdown_returns_although_work_blocks_the_only_worker_thread() {
    assert_ends_at_second_sigterm(|builder| {
        runtime(1).block_on(async {
            let app = builder.start().await.unwrap();
            block(app.clone()).await.unwrap();
            app.shutdown().await.unwrap();
        });
    });
}

#[test]
fn a_service_stops_although_its_closure_blocks_a_runtime_of_one_thread() {
    assert_ends_at_second_sigterm(|builder| {
        let main = async |_| -> Result<()> {
            eprintln!("{BLOCKS}");
            loop {
                std::thread::park();
            }
        };
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(builder.run(main)).unwrap();
    });
}

async fn handle_ctrl_c() {
    let mut interrupt = signal(SignalKind::interrupt()).unwrap();
    // The library's thread gets the time to listen too, if it wrongly wants to.
    tokio::time::sleep(Duration::from_secs(1)).await;
    eprintln!("the program listens");
    interrupt.recv().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
}

#[test]
fn a_program_that_goes_on_beside_blocked_work_handles_ctrl_c_itself() {
    let service = Service::spawn(|builder| {
        runtime(2).block_on(async {
            builder.run(block).await.unwrap();
            handle_ctrl_c().await;
            std::process::exit(7);
        })
    });
    service.signal_after(BLOCKS, Signal::INT);
    service.signal_after("the program listens", Signal::INT);
    assert_eq!(service.exit_code(), Some(7));
}

#[test]
fn a_program_that_goes_on_after_its_blocked_work_has_ended_handles_ctrl_c_itself() {
    static IS_RELEASED: AtomicBool = AtomicBool::new(false);
    let service = Service::spawn(|builder| {
        let main = async |app: App| {
            app.spawn_leader("relay", (), async |(), _| {
                eprintln!("{BLOCKS}");
                wait_for("the release", || IS_RELEASED.load(Ordering::Relaxed));
                Result::<()>::Ok(())
            });
            app.stopping().await;
            Result::<()>::Ok(())
        };
        let first = runtime(2);
        first.block_on(builder.run(main)).unwrap();
        IS_RELEASED.store(true, Ordering::Relaxed);
        drop(first);
        runtime(2).block_on(handle_ctrl_c());
    });
    service.signal_after(BLOCKS, Signal::INT);
    service.signal_after("the program listens", Signal::INT);
    assert_eq!(service.exit_code(), Some(0));
}
