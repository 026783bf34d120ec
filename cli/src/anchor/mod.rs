//! `anchor`: shows an anchor, accepts a loss, and ends a wait. The modules let other commands work
//! through the anchor.
//!
//! | file | what it does |
//! |---|---|
//! | [`locate`] | finds the running members |
//! | [`copy`] | serves reads from a copy of the saved state |
//! | [`doubt`] | checks that the saved state has all acknowledged writes |
//! | [`replace`] | changes the data while no member serves |
//! | [`wait`] | says for how long replicas wait for a permit |

pub(crate) mod copy;
pub(crate) mod doubt;
pub(crate) mod locate;
pub(crate) mod replace;
pub(crate) mod wait;
pub(crate) mod warnings;

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::{Output, Table, counted, hex, millis, or_dash, rounded};
use copy::BackupCopy;
use indicatif::HumanBytes;
use quorate::admin::{AnchorUsage, StoredGroup};
use quorate::anchor::AnchorSlot;
use replace::ReplacingAll;
use serde_json::{Value, json};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Action {
    /// Show the record and the saved state. Exits with 7 if new replicas could not start from them
    Show,
    /// Let replicas start from what is left, after the store has lost or damaged saved data
    AcceptLoss(ReplacingAll),
    /// Let replicas found a group without waiting for a permit, if you know that no group runs
    ///
    /// Beside a group that is only cut off from the store, this causes a split brain: two groups that work at once.
    ///
    /// The command keeps reading the record for ten seconds, and refuses if that is renewed.
    ///
    /// No remote client may hold a lock.
    EndWait,
}

pub(crate) async fn run(
    action: Action,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let group = locate::required_group(connection).await?;
    match action {
        Action::Show => show(&group, out).await,
        Action::AcceptLoss(all) => {
            replace::accept_loss(&all.applied_to(group), &all.flags, connection, out).await
        }
        Action::EndWait => end_wait(&group, connection, out).await,
    }
}

async fn end_wait(
    group: &StoredGroup,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let contents = group.contents().await?;
    let is_new = contents.record.is_none() && contents.bytes.is_none();
    replace::require_operator(&contents, connection).await?;
    if let Some(address) = locate::serving_member(contents.record.as_ref(), connection).await {
        let text = format!("nothing was changed, because the group serves at {address}");
        return Err(Failure::new(Exit::Refused, text)
            .hint("replicas on a copy of its store have to wait for their permit"));
    }
    out.note(
        "warning: if a group still runs, and is only cut off from the store, this makes a split brain \
         until its permit ends. So does a remote client that still holds a lock",
    );
    let spinner = crate::progress::spinner("checking that the record is not renewed");
    let has_ended = group.end_wait().await.map_err(replace::refused)?;
    drop(spinner);
    contents.fault.iter().for_each(|fault| out.note(format!("warning: {fault}")));
    let name = group.name();
    let text = match has_ended {
        true if is_new => {
            format!("made a new anchor for {name:?}, whose first replica will not wait")
        }
        true if contents.fault.is_some() => {
            "the wait has ended, but only a replica that has all saved writes in its directory can \
             found a group. Without one, see `quorate anchor accept-loss`"
                .to_owned()
        }
        true => format!("the wait has ended, so a replica of {name:?} can found a group now"),
        false => {
            "nothing was changed: the group has ended in order, so no replica waits".to_owned()
        }
    };
    out.either(text, &json!({ "has_ended_wait": has_ended, "is_new": is_new }))
}

async fn show(group: &StoredGroup, out: Output) -> Result<(), Failure> {
    let contents = group.contents().await?;
    let record = contents.record.as_ref();
    let backup = contents.backup.as_ref();
    if record.is_none() && backup.is_none() && contents.fault.is_none() {
        return Err(copy::no_saved_state(group));
    }
    let usage = match copy::data_of(&contents) {
        Some(data) => Some(group.usage_of(&BackupCopy::of_bytes(data).await?.node).await?),
        None => None,
    };
    let (state, meaning) = match record {
        None => ("none", "the record is missing or damaged"),
        Some(it) if it.is_closed && contents.fault.is_some() => ("closed", "no replica can start"),
        Some(it) if it.is_closed => ("closed", "the next replica starts at once"),
        Some(it) if it.is_wait_ended => ("open", "an operator has ended the wait for its permit"),
        Some(it) if it.group.is_none() => ("blank", "a replica founds a group after one permit"),
        Some(_) => ("open", "the group runs, or has ended without a shutdown"),
    };
    let id = record.and_then(|it| it.group).map(hex);
    let members = record.map(|it| it.members.clone()).unwrap_or_default();
    let lost = record.and_then(|it| it.lost);
    if out.is_json() {
        out.json(&json!({
            "group_name": group.name(),
            "record_object": group.object_name(AnchorSlot::Record),
            "backup_object": group.object_name(AnchorSlot::Backup),
            "state": state,
            "group": id,
            "members": members,
            "permit_ms": record.map(|it| millis(it.permit)),
            "lost": lost,
            "backup": backup.map(|it| json!({ "revision": it.revision, "keys": it.keys, "bytes": it.bytes })),
            "usage": usage.as_ref().map(usage_json),
            "is_current": contents.has_all_writes(),
            "fault": contents.fault,
        }))?;
    } else {
        let content = backup.map(|it| {
            let keys = counted(it.keys, "key");
            format!("{keys} at revision {}, {}", it.revision, HumanBytes(it.bytes))
        });
        let mut table = Table::default();
        table.row(["group name", group.name()]);
        table.row(["record", &group.object_name(AnchorSlot::Record)]);
        table.row(["state", &format!("{state}: {meaning}")]);
        table.row(["group", &or_dash(id)]);
        table.row(["members", &or_dash((!members.is_empty()).then(|| members.join(", ")))]);
        table.row(["permit", &or_dash(record.map(|it| rounded(it.permit)))]);
        table.row(["latest loss", &or_dash(lost)]);
        table.row(["backup", &group.object_name(AnchorSlot::Backup)]);
        table.row(["content", content.as_deref().unwrap_or("missing or damaged")]);
        table.row(["room", &or_dash(usage)]);
        table.print(out)?;
    }
    if let (Some(_), None, Some(doubt)) = (backup, &contents.fault, doubt::doubt_about(&contents)) {
        out.note(format!("warning: the saved state may lack acknowledged writes, because {doubt}"));
    }
    contents.fault.map_or(Ok(()), |fault| {
        Err(Failure::new(Exit::Degraded, fault.trim_end_matches(": see `quorate anchor show`")))
    })
}

pub(crate) fn usage_json(usage: &AnchorUsage) -> Value {
    let largest = usage.largest.iter().map(|it| json!({ "prefix": it.0, "bytes": it.1 }));
    json!({ "bytes": usage.bytes, "bytes_max": usage.bytes_max, "largest": Value::from_iter(largest) })
}
