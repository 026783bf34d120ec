//! `auth keys`: keeps the keys of an issuer current.

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::Output;
use crate::{input, paths};
use quorate::limits;
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The name of an issuer in the policy
    issuer: String,
    /// The document at the issuer's jwks_uri, or a SPIFFE bundle; - is the standard input
    #[arg(value_parser = paths::file())]
    file: PathBuf,
}

pub(super) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let keys = input::text(&args.file, "keys", limits::POLICY_BYTES_MAX)?;
    let auth = connection.connect().await?.auth();
    let name = args.issuer.trim();
    let Some(mut issuer) = auth.policy().await?.issuers.into_iter().find(|it| it.name == name)
    else {
        let text = format!("the policy has no issuer {name:?}: add it with `quorate auth apply`");
        return Err(Failure::new(Exit::NotFound, text));
    };
    let has_changed = issuer.keys.trim() != keys.trim();
    if has_changed {
        issuer.keys = keys.trim().to_owned();
        auth.set_issuer(issuer).await?;
    }
    let text = if has_changed { "the keys are replaced" } else { "the keys are current" };
    out.either(text, &json!({ "has_changed": has_changed }))
}
