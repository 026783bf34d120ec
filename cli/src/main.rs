//! The command line of quorate: parses the arguments, runs one command, and turns its result into an exit code.

#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "only Linux has `lock` and `elect`")
)]

mod anchor;
mod auth;
mod backup;
mod check;
mod checkup;
mod config;
mod connection;
mod delete_in_pieces;
mod elections;
mod escape;
mod etcdctl;
mod exclusive;
mod expiries;
mod export;
mod failure;
mod help;
mod histories;
mod holders;
mod hook;
mod ids;
mod import;
mod input;
mod interrupt;
mod jobs;
mod keys;
mod leases;
mod lifetime;
mod login;
mod members;
mod moved_recipes;
mod names;
mod output;
mod paths;
mod progress;
mod queues;
mod replicas;
mod resilience;
mod scan;
mod secret;
mod serve;
mod services;
mod shards;
mod status;
mod survey;
mod syntax;
mod txn;
mod typed;
mod ui;
mod work;

use anchor::copy::{BackupCopy, client_of};
use anchor::locate::{Need, locate};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use connection::Connection;
use failure::{Exit, Failure};
use interrupt::until_interrupted;
use output::Output;
use queues::Kind;
use std::process::ExitCode;

const AFTER_HELP: &str = "Examples:\n  quorate serve --solo --data-dir data\n  quorate put greeting hello\n\n\
    Exit codes: 0 success, 1 failed, 2 wrong input, 3 not found, 4 unavailable, \
    5 outcome of a write unknown,\n6 refused, 7 degraded, 8 revision not in the history, 9 no space, 10 permission denied, \
    11 condition failed,\n12 in force but not saved, 13 a process has not taken the value.";

/// See into a quorate group, and operate it.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, after_help = AFTER_HELP)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Print JSON instead of tables
    #[arg(long, global = true)]
    json: bool,
    /// etcdctl's spelling: -w json is --json
    #[arg(short, long, global = true, value_name = "FORMAT", ignore_case = true)]
    write_out: Option<etcdctl::Format>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a member of a group
    ///
    /// Each option is also a variable, such as QUORATE_DATA_DIR, and a field in the file of --config, such as data_dir.
    /// Here --cacert, --cert, --key, --member-names and --plaintext are those of the member.
    Serve(serve::Args),
    /// Ask each member how it is; works without a majority
    Status,
    /// Tell by the exit code whether the group and its work are healthy (0), degraded (7) or unavailable (4)
    Health,
    /// Show where each election, job and set of shards of a service runs, or why it does not
    Work(work::Args),
    /// Show the recent changes of Raft leader, members and alarms
    Events,
    /// List the members as the Raft leader sees them
    Members,
    /// Make a learner a voter, when it has caught up
    Promote(members::Promote),
    /// Replace a voter by a learner, in one change
    Replace(members::Replace),
    /// Remove a member for good
    Remove(members::One),
    /// Make a voter the Raft leader
    MoveLeader(members::One),
    /// Read a key, or a range of keys
    Get(keys::Get),
    /// Write a key, or compare and set it
    Put(keys::Put),
    /// Delete a key, or a range of keys
    #[command(visible_alias = "del")]
    Delete(keys::Delete),
    /// Print the changes of a key or a range, or run a command for each
    Watch(keys::Watch),
    /// Compare, write and read several keys in one step
    ///
    /// Without flags, the standard input has the lines of --if, an empty line, those of --then, an empty line, and
    /// those of --else.
    Txn(txn::Args),
    /// Print the keys with a prefix as JSON Lines
    Export(export::Args),
    /// Write the keys of a file of JSON Lines, after checking all lines
    Import(import::Args),
    /// Remove the history before a revision
    #[command(alias = "compaction")]
    Compact(keys::Compact),
    /// Read or change a shared configuration, or go back to an earlier value
    Config(config::Args),
    /// List the holders and waiters of locks
    Locks(queues::Args),
    /// List the leaders and candidates of elections, or move a leader
    Elections(elections::Args),
    /// List the sets of shards, or the owners of one set
    Shards(shards::Args),
    /// List the registered services, or the instances of one
    Services(queues::Args),
    /// List the jobs, show the last runs of one, run it now, suspend it or resume it
    Jobs(jobs::Args),
    /// List, grant, renew and revoke leases, or force their holders out
    #[command(visible_alias = "lease")]
    Leases(leases::Args),
    /// Run a command while holding a lock
    Lock(exclusive::Args),
    /// Run a command while leading an election
    Elect(exclusive::Args),
    /// Print a new secret for QUORATE_SECRET, which encrypts a group and shuts strangers out
    Secret,
    /// Add, show, change and remove users
    #[command(subcommand)]
    User(auth::users::Action),
    /// Add, show, change and remove roles and their permissions
    #[command(subcommand)]
    Role(auth::roles::Action),
    /// Switch authentication on or off, get a token, or keep users and roles in a file
    #[command(subcommand)]
    Auth(auth::Action),
    /// Show the anchor of QUORATE_ANCHOR and QUORATE_GROUP_NAME, end its wait, or accept a loss
    #[command(subcommand)]
    Anchor(anchor::Action),
    /// Write the state of the group into a file
    Backup(backup::Save),
    /// Verify a backup, and show what it contains
    Inspect(backup::Inspect),
    /// Make a founder's data directory from a backup, or replace an anchor's data
    Restore(backup::Restore),
    /// Make a new group from the directory of a stopped member, after a majority is lost for good
    Recover(backup::Recover),
    /// Found a group of replicas again, after a majority is lost for good; can lose the latest writes
    Refound(replicas::Refound),
    /// Measure a disk and the network, and judge them against the heartbeat
    Check(check::Args),
    /// Serve a live page about the group on loopback
    Ui(ui::Args),
    /// Print the completions for a shell
    Completions(help::Completions),
    #[command(flatten)]
    Etcdctl(etcdctl::Spelling),
}

impl Command {
    fn has_no_client(&self) -> bool {
        match self {
            Self::Anchor(_) | Self::Serve(_) | Self::Secret | Self::Completions(_) => true,
            Self::Inspect(_) | Self::Restore(_) | Self::Recover(_) => true,
            Self::Import(args) => args.dry_run,
            Self::Etcdctl(spelling) => !spelling.has_client(),
            Self::Config(args) => args.takes_over(),
            _ => false,
        }
    }

    /// What the command needs of the members that an anchor names. `None` if it looks for none.
    fn need(&self) -> Option<Need> {
        use etcdctl::Spelling::{Endpoint, Snapshot};
        match self {
            _ if self.has_no_client() => None,
            // The keeper of `lock` and `elect` looks for the members by itself.
            Self::Lock(_) | Self::Elect(_) | Self::Check(_) => None,
            Self::Status | Self::Health | Self::Work(_) | Self::Ui(_) => Some(Need::AnyMember),
            Self::Events | Self::Backup(_) => Some(Need::AnyMember),
            Self::Etcdctl(Endpoint(_) | Snapshot(_)) => Some(Need::AnyMember),
            Self::Get(args) if args.is_serializable() => Some(Need::AnyMember),
            _ => Some(Need::Majority),
        }
    }

    fn only_reads_keys(&self) -> bool {
        match self {
            Self::Config(args) => args.can_read_saved_state(),
            other => matches!(other, Self::Get(_) | Self::Export(_)),
        }
    }

    async fn run(self, connection: &Connection, out: Output) -> Result<(), Failure> {
        let has_keeper = matches!(self, Self::Lock(_) | Self::Elect(_));
        // Ask for a password before a progress bar can draw over the prompt. A keeper asks by itself.
        if !self.has_no_client() && !has_keeper && connection.endpoints().is_ok() {
            connection.login().credentials()?;
        }
        let connection = match self.need() {
            Some(need) => locate(connection, need, out).await?,
            None => connection.clone(),
        };
        let Some(unserved) = connection.unserved().filter(|_| self.only_reads_keys()) else {
            return Box::pin(self.dispatch(&connection, out)).await;
        };
        let read = async {
            let copy = match &self {
                Self::Config(args) if args.may_create() => {
                    BackupCopy::to_read_or_empty(unserved, out).await?
                }
                Self::Get(args) => {
                    BackupCopy::to_read(unserved, args.is_serializable(), out).await?
                }
                _ => BackupCopy::to_read(unserved, false, out).await?,
            };
            let connection = connection.to_copy(client_of(&copy.node, &connection).await?);
            Box::pin(self.dispatch(&connection, out)).await
        };
        until_interrupted(read).await
    }

    async fn dispatch(self, connection: &Connection, out: Output) -> Result<(), Failure> {
        let has_no_client = self.has_no_client();
        // These cannot be undone, so they must not reach a group that happens to run at the default endpoint.
        if matches!(
            self,
            Self::Remove(_)
                | Self::Refound(_)
                | Self::Etcdctl(etcdctl::Spelling::Member(etcdctl::Member::Remove(_)))
        ) {
            connection.given_endpoints()?;
        }
        let result = match self {
            Self::Serve(args) => serve::run(args).await,
            Self::Status => status::status(connection, out).await,
            Self::Health => status::health(connection, out).await,
            Self::Work(args) => work::run(args, connection, out).await,
            Self::Events => status::events(connection, out).await,
            Self::Members => members::list(connection, out).await,
            Self::Promote(args) => members::promote(args, connection, out).await,
            Self::Replace(args) => members::replace(args, connection, out).await,
            Self::Remove(args) => members::remove(args, connection, out).await,
            Self::MoveLeader(args) => members::move_leader(args, connection, out).await,
            Self::Get(args) => keys::get(args, connection, out).await.map_err(hint_status),
            Self::Put(args) => keys::put(args, connection, out).await.map_err(hint_status),
            Self::Delete(args) => keys::delete(args, connection, out).await.map_err(hint_status),
            Self::Watch(args) => keys::watch(args, connection, out).await,
            Self::Txn(args) => txn::run(args, connection, out).await.map_err(hint_status),
            Self::Export(args) => export::run(args, connection, out).await,
            Self::Import(args) => import::run(args, connection, out).await,
            Self::Compact(args) => keys::compact(args, connection, out).await.map_err(hint_status),
            Self::Config(args) => config::run(args, connection, out).await.map_err(hint_status),
            Self::Locks(args) => queues::list(Kind::Lock, args, connection, out).await,
            Self::Elections(args) => elections::run(args, connection, out).await,
            Self::Shards(args) => shards::run(args, connection, out).await,
            Self::Services(args) => services::run(args, connection, out).await,
            Self::Jobs(args) => jobs::run(args, connection, out).await,
            Self::Leases(args) => leases::run(args, connection, out).await,
            Self::Lock(args) => exclusive::lock(args, connection, out).await,
            Self::Elect(args) => exclusive::elect(args, connection, out).await,
            Self::Secret => secret::run(out),
            Self::User(action) => auth::users::run(action, connection, out).await,
            Self::Role(action) => auth::roles::run(action, connection, out).await,
            Self::Auth(action) => auth::run(action, connection, out).await,
            Self::Backup(args) => until_interrupted(backup::save(args, connection, out)).await,
            Self::Anchor(action) => until_interrupted(anchor::run(action, connection, out)).await,
            Self::Inspect(args) => backup::inspect(args, connection, out).await,
            Self::Restore(args) => backup::restore(args, connection, out).await,
            Self::Recover(args) => until_interrupted(backup::recover(args, out)).await,
            Self::Refound(args) => replicas::refound(args, connection, out).await,
            Self::Check(args) => check::run(args, connection, out).await,
            Self::Ui(args) => ui::run(args, connection, out).await,
            Self::Completions(args) => help::completions(&args, Arguments::command(), out),
            Self::Etcdctl(spelling) => spelling.run(connection, out).await,
        };
        result.map_err(|it| if has_no_client { it } else { connection.hint_default(it) })
    }
}

/// Adds the next step to the failure of a request that has found no majority.
fn hint_status(failure: Failure) -> Failure {
    if failure.is(Exit::Unavailable) {
        return failure
            .hint("nothing was changed, and `quorate status` shows which members answer");
    }
    failure
}

fn main() -> ExitCode {
    let matches = help::with_help(Arguments::command()).get_matches();
    let Arguments { command, json, write_out, connection } =
        Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let out = Output::new(json || write_out == Some(etcdctl::Format::Json));
    let has_log = matches!(command, Command::Serve(_));
    let _warnings = (!has_log).then(|| anchor::warnings::print(out));
    // Many commands can run at once on a large host, so the runtime does not get a thread for each core.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let result = runtime.map_err(Failure::from).and_then(|runtime| {
        let result = runtime.block_on(command.run(&connection, out));
        // A lookup of a name that hangs must not delay the exit.
        runtime.shutdown_background();
        result
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            out.failure(&failure);
            failure.code().into()
        }
    }
}
