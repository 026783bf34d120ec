//! `serve`: runs a member until a signal stops it, or it fails.
//!
//! ```text
//! options ─▶ the probes answer ─▶ the member starts ─▶ it runs ──SIGTERM──▶ it hands over and shuts down
//! ```
//!
//! The probes come first, because a start can wait for minutes, and a supervisor ends a process that does not answer.

mod member;
mod options;
mod probes;

use crate::connection::ENDPOINT_DEFAULT;
use crate::failure::{Exit, Failure};
use crate::{paths, typed};
use member::Member;
use probes::Phase;
use quorate::{GroupEvent, GroupEvents};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::level_filters::LevelFilter;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Read the options of the member from this file, in TOML or JSON
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE", value_parser = paths::file())]
    config: Option<PathBuf>,
    /// Serve /livez, /readyz, /rolloutz and /metrics at this address
    #[arg(long, env = "QUORATE_HTTP_LISTEN", value_name = "ADDRESS")]
    http_listen: Option<String>,
    /// What is logged: off, error, warn, info, debug or trace
    #[arg(long, env = "QUORATE_LOG_LEVEL", value_name = "LEVEL", default_value = "info", value_parser = level)]
    log_level: LevelFilter,
    #[command(flatten)]
    flags: options::Flags,
}

fn level(text: &str) -> Result<LevelFilter, &'static str> {
    match text.trim() {
        "" => Ok(LevelFilter::INFO),
        text => text.parse().map_err(|_| "write off, error, warn, info, debug or trace"),
    }
}

pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let (mut terminate, mut interrupt) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    // logrotate and `systemctl reload` send SIGHUP, which would end the member like a crash.
    let _hangup = signal(SignalKind::hangup())?;
    let mut stop = async || {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    // The report of a failed write to the standard error would panic.
    let log = tracing_subscriber::fmt().log_internal_errors(false);
    log.with_max_level(args.log_level).with_writer(std::io::stderr).init();
    let (mut options, sources) = options::read(args.flags, paths::given(&args.config).as_deref())?;
    if options.solo {
        options.listen.get_or_insert_with(|| ENDPOINT_DEFAULT.to_owned());
    }
    let phase = watch::Sender::new(Phase::Starting);
    let _probes = match args.http_listen.as_deref().map(str::trim).map(typed::without_scheme) {
        None | Some("") => None,
        Some(address) => Some(probes::serve(address, phase.subscribe()).await?),
    };
    let member = tokio::select! {
        started = Member::start(&options) => Arc::new(started.map_err(|it| sources.explain(it))?),
        () = stop() => return Ok(()),
    };
    phase.send_replace(Phase::Running(Arc::clone(&member)));
    let mut logger = JoinSet::new();
    logger.spawn(log_events(member.events()));
    let running = async {
        member.started().await.map_err(|it| sources.explain(it))?;
        let cause = until_failure(&member).await;
        Err(Failure::new(Exit::Failed, format!("the member has stopped: {cause}")))
    };
    let outcome = tokio::select! {
        () = stop() => Ok(()),
        failed = running => failed,
    };
    tracing::info!("stopping");
    phase.send_replace(Phase::Stopping);
    let member = Arc::into_inner(member).expect("only the replaced phase has shared the member");
    let closed = member.shutdown().await;
    logger.join_next().await;
    outcome.and(closed.map_err(|it| Failure::from(it).context("the shutdown was not clean")))
}

async fn until_failure(member: &Member) -> quorate::Error {
    match member.ready().await {
        Ok(name) => tracing::info!("{name} serves requests"),
        // A member that the voters refuse never catches up.
        Err(error) => return error,
    }
    if let Some(learner) = member.waiting_learner() {
        tracing::warn!("{}", member::advice(learner));
    }
    member.failed().await
}

async fn log_events(mut events: GroupEvents) {
    use GroupEvent::{AlarmRaised, Failed, Refounded};
    while let Some(event) = events.recv().await {
        match event {
            AlarmRaised { .. } | Failed { .. } | Refounded { .. } => tracing::warn!("{event}"),
            _ => tracing::info!("{event}"),
        }
    }
}
