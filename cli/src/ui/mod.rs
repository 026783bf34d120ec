//! `quorate ui`: a live page about the group.

use crate::connection::Connection;
use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

pub(crate) async fn run(_args: Args, _connection: &Connection) -> Result<(), Failure> {
    Err(Failure::usage("this build has no page"))
}
