//! Runs the conformance test in a namespace of the cluster that `kubectl` uses. With a directory as
//! the second argument, runs [`many_changes`] instead.

mod many_changes;

use quorate::anchor::AnchorSlot;
use std::io;
use std::process::Command;

fn main() -> io::Result<()> {
    let namespace = std::env::args().nth(1).ok_or_else(|| io::Error::other("name a namespace"))?;
    let anchor = quorate_anchors::open(&format!("kubernetes:{namespace}/check"), "check")?;
    let delete = async |slot| {
        let kind = if slot == AnchorSlot::Record { "lease" } else { "secret" };
        let ended = Command::new("kubectl")
            .args(["-n", &namespace, "delete", kind, "check-anchor"])
            .status();
        assert!(ended.is_ok_and(|it| it.success()), "kubectl cannot delete the {kind}");
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if let Some(dir) = std::env::args().nth(2) {
        let address = format!("kubernetes:{namespace}/large");
        return runtime.block_on(many_changes::survive(&address, dir.as_ref(), 200)).map(drop);
    }
    runtime.block_on(quorate_anchors::check(&anchor, delete))
}
