//! Generates the Rust types and the descriptors in `etcd/src/generated` from the definitions in `etcd/proto`.
//! `make etcd-messages` runs it.

use prost::Message;
use std::path::Path;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let out = root.join("src/generated");
    let mut files = protox::compile(["election.proto", "lock.proto"], [root.join("proto")])?;
    files.file.iter_mut().for_each(|file| file.source_code_info = None);
    std::fs::create_dir_all(&out)?;
    std::fs::write(out.join("descriptors.bin"), files.encode_to_vec())?;
    Ok(prost_build::Config::new().bytes(["."]).out_dir(out).compile_fds(files)?)
}
