//! Data directories with files that do not belong to quorate, such as the root of a new volume or a directory in a
//! repository.

use crate::bad_input::{builder, refused};
use crate::kit::addresses;
use quorate::admin::Backup;
use quorate::{ErrorKind, Reason};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// Names in directories that count as empty: from ext4, Git, macOS, file servers, Windows, Kubernetes, and the user.
const DIRECTORIES: [&str; 4] =
    ["lost+found", ".snapshot", "System Volume Information", "..2026_01_01"];
const FILES: [&str; 5] = [".gitkeep", ".DS_Store", "notes.txt", "state-1", "draft"];

fn volume(parent: &Path, name: &str) -> PathBuf {
    let volume = parent.join(name);
    DIRECTORIES.iter().for_each(|name| fs::create_dir_all(volume.join(name)).unwrap());
    FILES.iter().for_each(|name| fs::write(volume.join(name), "mine").unwrap());
    symlink("..2026_01_01", volume.join("..data")).unwrap();
    volume
}

#[track_caller]
fn check_untouched(volume: &Path) {
    assert!(DIRECTORIES.iter().all(|name| volume.join(name).is_dir()));
    for name in FILES {
        assert_eq!(fs::read(volume.join(name)).unwrap(), b"mine", "{name}");
    }
    assert_eq!(fs::read_link(volume.join("..data")).unwrap(), Path::new("..2026_01_01"));
}

#[tokio::test]
async fn foreign_files_in_a_data_directory_are_ignored_and_kept() {
    let dir = tempfile::tempdir().unwrap();
    let volume = |name| volume(dir.path(), name);
    let path = dir.path().join("backup");

    let alone = volume("solo");
    let node = builder(&alone).solo().await.unwrap();
    node.client().put("k", "v").await.unwrap();
    node.backup(&mut tokio::fs::File::create(&path).await.unwrap()).await.unwrap();
    node.shutdown().await.unwrap();

    let (address, (formed, joined)) = (addresses(2), (volume("form"), volume("join")));
    let first = builder(&formed).listen(&address[0]).form([&address[0]]).await.unwrap();
    let second = builder(&joined).listen(&address[1]).join([&address[0]]).await.unwrap();
    second.ready().await.unwrap();
    for node in [second, first] {
        node.shutdown().await.unwrap();
    }

    let restored = volume("restore");
    Backup::restore(&path, &restored).await.unwrap();
    let node = builder(&restored).solo().await.unwrap();
    assert_eq!(node.client().get("k").await.unwrap().unwrap().value, "v");
    node.shutdown().await.unwrap();
    [alone, formed, joined, restored].iter().for_each(|volume| check_untouched(volume));
}

/// Each part counts alone: if the state is lost, the log still has the vote of the member.
#[tokio::test]
async fn a_restore_is_refused_while_the_directory_has_any_data_of_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let (data, path) = (dir.path().join("data"), dir.path().join("backup"));
    let node = builder(&data).solo().await.unwrap();
    node.backup(&mut tokio::fs::File::create(&path).await.unwrap()).await.unwrap();
    node.shutdown().await.unwrap();
    for name in ["CURRENT", "raft", "state-000001"] {
        let restored = Backup::restore(&path, &data).await;
        let error = refused(restored, ErrorKind::InvalidInput, &format!("{name} is in the way"));
        assert_eq!(*error.reason(), Reason::FolderNotEmpty { path: data.display().to_string() });
        assert!(
            data.join("state-000001/data.mdb").exists(),
            "the refused restore has removed data"
        );
        let path = data.join(name);
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
    }
    Backup::restore(&path, &data).await.unwrap();
}
