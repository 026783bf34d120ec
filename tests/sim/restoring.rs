//! **If the power is lost while a backup is restored, at any change of the disk, no node starts from an incomplete
//! state.**
//!
//! The changes that a restore makes to the disk are recorded. Then, after each change, and for each way in which a disk
//! can lose data, the directory is set to what it would have held. A node in that directory must refuse to start, or
//! have all restored data, or find a directory in which nothing was begun. If the restore had returned, all data must
//! be there; otherwise the backup can be restored again.

use crate::book::Book;
use crate::dice::Dice;
use crate::disk;
use crate::disk::model::{Image, Loss, Lost, Model};
use crate::run;
use quorate::admin::Backup;
use quorate::{Node, Reason, Result};
use std::fs;
use std::path::Path;
use std::time::Duration;

/// A restore makes at least this many changes. With fewer, the simulated disk would not see them all.
const CHANGES_MIN: usize = 20;

/// Runs a future on a normal tokio runtime. Only the disk is simulated here.
fn real<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime can be made").block_on(future)
}

fn node(dir: &Path) -> Result<Node> {
    let heartbeat = Duration::from_millis(20);
    real(Node::builder(dir).heartbeat(heartbeat).solo())
}

/// Whether a node that starts there has all restored data, or `None` if it refuses to start.
fn has_all(dir: &Path) -> Option<bool> {
    match node(dir) {
        Ok(node) => Some(real(async {
            let found = node.client().get("key").await.expect("the read fails");
            node.shutdown().await.expect("the shutdown fails");
            found.is_some()
        })),
        Err(error) => {
            let is_told = matches!(error.reason(), Reason::RestoreInterrupted { .. });
            assert!(is_told, "unexpected error: {error}");
            None
        }
    }
}

/// Whether the directory has no files that matter.
fn is_empty(dir: &Path) -> bool {
    let Ok(names) = fs::read_dir(dir) else { return true };
    let names = names.map(|it| it.expect("the directory cannot be read"));
    let mut names = names.map(|it| it.file_name().to_string_lossy().into_owned());
    names.all(|name| name == "LOCK" || name == "RESTORING.draft")
}

pub fn at_every_change() {
    let place = tempfile::Builder::new().prefix("quorate-restoring").tempdir_in(run::place());
    let place = place.expect("a directory");
    let (root, path) = (place.path().join("disk"), place.path().join("backup"));
    let old = node(&place.path().join("old")).expect("the node does not start");
    real(async {
        for number in 0..50u8 {
            old.client()
                .put(format!("k{number}"), vec![number; 1000])
                .await
                .expect("the write fails");
        }
        old.client().put("key", "value").await.expect("the write fails");
        let mut bytes = Vec::new();
        old.backup(&mut bytes).await.expect("the backup fails");
        fs::write(&path, bytes).expect("the backup cannot be written");
        old.shutdown().await.expect("the shutdown fails");
    });

    let mut dice = Dice::new(1).fork("restoring");
    fs::create_dir(&root).expect("the directory cannot be created");
    disk::take_over(&root, dice.fork("disk"));
    disk::record(Book::default());
    let member = root.join("member");
    real(Backup::restore(&path, &member)).expect("the restore fails");
    let journal = disk::recorded();
    assert!(disk::is_right(&member), "harness: it is not what was recorded");
    assert!(journal.len() >= CHANGES_MIN, "{} changes", journal.len());

    let (mut model, mut refused, mut whole) = (Model::default(), 0, 0);
    for number in 0..=journal.len() {
        for loss in [Loss::All, Loss::Nothing, Loss::Some(50), Loss::Some(90)] {
            let image = model.image(loss, &mut dice, &mut Lost::default());
            let found = try_on(image, &member, &path, dice.percent(5));
            match found {
                None => refused += 1,
                Some(true) => whole += 1,
                Some(false) => {}
            }
            let is_done = number == journal.len();
            assert!(!is_done || found == Some(true), "the finished restore is lost: {loss:?}");
        }
        if let Some(entry) = journal.get(number) {
            model.carry_out(&entry.change);
        }
    }
    println!("{} changes; {refused} images were refused, {whole} were whole", journal.len());
    assert!(refused > 0 && whole > 0);
}

/// Starts a node from an image, and restores the backup again unless all data is there. Returns the result of the
/// start.
fn try_on(image: Image, dir: &Path, path: &Path, starts_again: bool) -> Option<bool> {
    disk::replace(dir, image);
    let found = if is_empty(dir) { Some(false) } else { has_all(dir) };
    assert!(found != Some(false) || is_empty(dir), "the node has started from an incomplete state");
    if found != Some(true) {
        real(Backup::restore(path, dir)).expect("the backup cannot be restored again");
        assert!(!starts_again || has_all(dir) == Some(true));
    }
    found
}
