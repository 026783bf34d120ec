//! The commands that etcdctl spells in two words. Spellings of one word are aliases at their commands and flags.

use crate::connection::Connection;
use crate::failure::Failure;
use crate::interrupt::until_interrupted;
use crate::output::Output;
use crate::{backup, members, status};
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum Spelling {
    /// etcdctl's spelling of `members`, `promote` and `remove`
    #[command(subcommand, hide = true)]
    Member(Member),
    /// etcdctl's spelling of `status` and `health`
    #[command(subcommand, hide = true)]
    Endpoint(Endpoint),
    /// etcdctl's spelling of `backup` and `inspect`
    #[command(subcommand, hide = true)]
    Snapshot(Snapshot),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Member {
    /// The same as `quorate members`
    List,
    /// The same as `quorate promote`
    Promote(members::Promote),
    /// The same as `quorate remove`
    Remove(members::One),
    /// Not needed: a new member adds itself
    Add(Ignored),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Endpoint {
    /// The same as `quorate status`
    Status(Cluster),
    /// The same as `quorate health`
    Health(Cluster),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// The same as `quorate backup`
    Save(backup::Save),
    /// The same as `quorate inspect`
    Status(backup::Inspect),
    /// Use `quorate restore`
    Restore(Ignored),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Cluster {
    /// Changes nothing: all members are always asked
    #[arg(long = "cluster")]
    _is_set: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Ignored {
    #[arg(hide = true, allow_hyphen_values = true)]
    _words: Vec<String>,
}

/// The values of `-w`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    Json,
    #[value(alias = "simple")]
    Table,
}

impl Spelling {
    pub(crate) fn has_client(&self) -> bool {
        !matches!(
            self,
            Self::Member(Member::Add(_))
                | Self::Snapshot(Snapshot::Status(_) | Snapshot::Restore(_))
        )
    }

    pub(crate) async fn run(self, connection: &Connection, out: Output) -> Result<(), Failure> {
        match self {
            Self::Member(Member::List) => members::list(connection, out).await,
            Self::Member(Member::Promote(args)) => members::promote(args, connection, out).await,
            Self::Member(Member::Remove(args)) => members::remove(args, connection, out).await,
            Self::Member(Member::Add(_)) => Err(Failure::usage(
                "a new member adds itself: start it with `quorate serve --join ADDRESS`, and then run `quorate promote`",
            )),
            Self::Endpoint(Endpoint::Status(_)) => status::status(connection, out).await,
            Self::Endpoint(Endpoint::Health(_)) => status::health(connection, out).await,
            Self::Snapshot(Snapshot::Save(args)) => {
                until_interrupted(backup::save(args, connection, out)).await
            }
            Self::Snapshot(Snapshot::Status(args)) => backup::inspect(args, connection, out).await,
            Self::Snapshot(Snapshot::Restore(_)) => Err(Failure::usage(
                "a restore takes no list of members: run `quorate restore FILE DIR` for each founder",
            )),
        }
    }
}
