//! `export`: prints the keys with a prefix as JSON Lines, all at one revision.

use crate::connection::Connection;
use crate::failure::Failure;
use crate::keys::{self, ENTRIES_AT_ONCE};
use crate::output::{Output, counted, moment};
use crate::{escape, moved_recipes, progress};
use futures::StreamExt;
use quorate::{KeyRange, Revision};
use serde_json::json;
use std::ffi::OsString;
use std::io::{self, IsTerminal};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The prefix of the keys; '' is that of all keys
    prefix: OsString,
    /// Export the state of this past revision
    #[arg(long, alias = "rev", value_parser = keys::revision)]
    revision: Option<Revision>,
    /// Also export keys that have a lease. After an import they never expire
    #[arg(long)]
    with_leased: bool,
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let client = connection.connect().await?;
    let read = || client.range(KeyRange::prefix(args.prefix.as_encoded_bytes()));
    let total = args.revision.map_or_else(read, |at| read().at(at)).count_only().await?;
    let revision = args.revision.unwrap_or(total.revision);
    // A bar would be mixed with the lines if both went to the terminal.
    let bar = (!io::stdout().is_terminal()).then(|| progress::bar("exporting"));
    bar.iter().for_each(|bar| bar.set_length(total.count));
    let (mut parts, mut left_out) = (read().at(revision).stream().ready_chunks(ENTRIES_AT_ONCE), 0);
    while let Some(part) = parts.next().await {
        bar.iter().for_each(|bar| bar.inc(part.len() as u64));
        let mut text = String::new();
        for entry in part {
            let entry =
                entry.map_err(|it| Failure::from(it).context("the export is incomplete"))?;
            // The imported key of a lock would hold that lock for ever.
            if entry.lease.is_some() && !args.with_leased {
                left_out += 1;
                continue;
            }
            let mut object = json!({});
            escape::set_bytes(&mut object, "key", &entry.key);
            if let Some(deadline) = entry.expires_at {
                object["expires_at"] = moment(deadline).into();
            }
            let value = moved_recipes::exported_value(&entry).map_or(entry.value, Into::into);
            escape::set_bytes(&mut object, "value", &value);
            text += &(escape::json(&object) + "\n");
        }
        out.raw(text)?;
    }
    drop(bar);
    out.note(format!("exported {} of revision {revision}", counted(total.count - left_out, "key")));
    if left_out > 0 {
        out.note(format!(
            "left out {} with a lease; --with-leased exports such keys",
            counted(left_out, "key")
        ));
    }
    Ok(())
}
