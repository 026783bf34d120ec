//! A child process keeps neither the port, nor the lock or open files of the data directory.

use crate::bad_input::builder;
use crate::kit::alone::is_alone;
use crate::kit::os::Forked;

#[tokio::test]
async fn a_forked_child_does_not_keep_the_directory_locked_after_a_shutdown() {
    const NAME: &str =
        "disk::forked::a_forked_child_does_not_keep_the_directory_locked_after_a_shutdown";
    if !is_alone(NAME) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    let child = Forked::new();
    let second = builder(dir.path()).solo().await;
    assert!(second.is_err(), "the directory was opened twice");
    node.shutdown().await.unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    drop(child);
    node.client().put("k", "v").await.unwrap();
    node.shutdown().await.unwrap();
}

/// A replica closes its port and opens it again when it becomes a member.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_forked_child_does_not_keep_the_port_of_a_replica() {
    use crate::kit::{PATIENCE, free_address};
    use quorate::Autopilot;
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    if !is_alone("disk::forked::a_forked_child_does_not_keep_the_port_of_a_replica") {
        return;
    }
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let addresses = [(); 3].map(|()| free_address());
    let open = async |index: usize| {
        let node = builder(dirs[index].path()).listen(&*addresses[index]).group_name("billing");
        node.open_replica(Autopilot::dns(addresses.join(","), 3)).await.unwrap()
    };
    let first = open(0).await;
    let _before_founding = Forked::new();
    let _others = [open(1).await, open(2).await];
    timeout(PATIENCE, first.started()).await.unwrap().unwrap();

    let _before_shutdown = Forked::new();
    first.shutdown().await.unwrap();
    let refused = TcpStream::connect(&addresses[0]).await.unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
}

/// Otherwise the program would keep the disk space of files that the node has removed.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_spawned_child_process_inherits_no_open_file_of_the_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).listen("127.0.0.1:0").solo().await.unwrap();
    node.client().put("k", "v").await.unwrap();
    let own = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let own = own.filter_map(|entry| std::fs::read_link(entry.path()).ok());
    assert!(
        own.filter(|path| path.starts_with(dir.path())).count() >= 4,
        "the open files of the node are not listed"
    );
    let output = std::process::Command::new("ls").args(["-l", "/proc/self/fd"]).output().unwrap();
    let inherited = String::from_utf8(output.stdout).unwrap();
    assert!(inherited.contains(" -> "), "{inherited}");
    assert!(!inherited.contains(dir.path().to_str().unwrap()), "{inherited}");
    node.shutdown().await.unwrap();
}
