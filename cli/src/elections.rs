//! `elections`: lists the elections, or asks the leader of one to step down.

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::Output;
use crate::queues::{self, Kind};
use crate::work;
use quorate::Reason;
use serde_json::json;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Args {
    #[command(flatten)]
    election: queues::Args,
    /// Ask the leader to finish its work and resign. Its process keeps its other locks
    #[arg(long, requires = "name")]
    step_down: bool,
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let Some(name) = args.election.name.as_ref().filter(|_| args.step_down) else {
        let client = args.election.connect(connection).await?;
        let name = args.election.name.clone();
        queues::list(Kind::Election, args.election, connection, out).await?;
        work::note_elections(&client, name.as_deref(), out).await;
        return Ok(());
    };
    let client = args.election.connect(connection).await?;
    let Some(leader) = client.election_leader(name).await? else { return Err(no_leader(name)) };
    let old = match client.admin().ask_to_step_down(name).await {
        Err(error) if matches!(error.reason(), Reason::DeadlinePassed { .. }) => {
            out.note(format!("{:?} has not resigned yet", leader.name));
            return Err(Failure::from(error)
                .hint("if it hangs or ignores the request, use `quorate leases force-out`"));
        }
        asked => asked?.ok_or_else(|| no_leader(name))?,
    };
    let text = format!("the leadership of {:?} has ended", old.name);
    out.either(text, &json!({ "stepped_down": old.name }))
}

fn no_leader(name: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("the election {name:?} has no leader"))
        .hint("`quorate elections` lists the names")
}
