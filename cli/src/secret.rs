//! `secret`: makes a secret for a group.

use crate::failure::{Exit, Failure};
use crate::output::Output;
use serde_json::json;

pub(crate) fn run(out: Output) -> Result<(), Failure> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot draw random numbers: {error}"))
    })?;
    let secret: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    out.either(&secret, &json!({ "secret": secret }))
}
