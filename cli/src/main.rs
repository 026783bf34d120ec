//! The command line of quorate: parses the arguments, runs one command, and turns its result into an exit code.

mod connection;
mod failure;
mod typed;
mod ui;

use clap::{Parser, Subcommand};
use connection::Connection;
use std::process::ExitCode;

/// See into a quorate group, and operate it.
#[derive(Debug, Parser)]
#[command(name = "quorate", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Serve a live page about the group on loopback
    Ui(ui::Args),
}

#[tokio::main]
async fn main() -> ExitCode {
    let Arguments { command, connection } = Arguments::parse();
    let result = match command {
        Command::Ui(args) => ui::run(args, &connection).await,
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("quorate: {failure}");
            failure.code().into()
        }
    }
}
