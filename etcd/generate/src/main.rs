//! Generates the Rust types and the descriptors from the definitions in `etcd/proto`, into the directory that its
//! argument names. `make generate ONLY=etcd-messages` runs it.

use prost::Message;
use std::path::{Path, PathBuf};

/// The messages with a password or a token. `messages.rs` gives them a `Debug` that does not show it.
const WITH_SECRETS: [&str; 4] = [
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let out = PathBuf::from(
        std::env::args_os().nth(1).ok_or("name the directory for the generated files")?,
    );
    let names = ["auth.proto", "election.proto", "lock.proto"];
    let mut files = protox::compile(names, [root.join("proto")])?;
    files.file.iter_mut().for_each(|file| file.source_code_info = None);
    std::fs::create_dir_all(&out)?;
    std::fs::write(out.join("descriptors.bin"), files.encode_to_vec())?;
    Ok(prost_build::Config::new()
        .bytes(["."])
        .skip_debug(WITH_SECRETS)
        .out_dir(out)
        .compile_fds(files)?)
}
