//! Fuzzes the LMDB data file in which a member stores its state.
//!
//! LMDB trusts all sizes and offsets in its file, so the store validates the file before opening it. A file that passes
//! must not crash the process. Reads may report damaged rows, but after a successful write the file must open again.

use super::super::{CommittedEntry, EntryBody, LogPosition, SnapshotReader, Store};
use super::{MAP_BYTES, close, emptied, open};
use crate::api::Command;
use crate::lmdb::Sync;
use crate::types::{KeyRange, LeaseId, Op, TxnOp};
use bytes::Bytes;
use std::fs;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

/// The input is a list of patches to a valid file. This is the size of a patch's header: a kind byte and an offset of
/// three bytes (see `patched`).
const PATCH_HEAD_BYTES: usize = 4;
/// The size of an LMDB page.
const PAGE_BYTES: usize = 4096;
/// One kind of patch changes only this many bytes at the start of a page, because these bytes hold the page header and
/// the offsets of the first entries, which LMDB uses without checking them.
const PAGE_HEAD_BYTES: usize = 160;
/// The maximum number of patches per file.
const PATCHES_MAX: usize = 32;

/// Damages a valid LMDB file with the patches in the input, and then opens, reads and writes the file.
pub(crate) fn lmdb_file(dir: &Path, input: &[u8]) {
    let Some((which, patches)) = input.split_first() else { return };
    let images = images(dir);
    let file = patched(&images[usize::from(*which) % images.len()], patches);
    let state = emptied(dir);
    fs::create_dir_all(&state).expect("the directory can be made");
    fs::write(state.join("data.mdb"), file).expect("the file can be written");
    let Ok(store) = Store::open_with(&state, MAP_BYTES, Sync::Never) else { return };
    let was_written = use_it(&store);
    close(store);
    if was_written {
        let again = Store::open_with(&state, MAP_BYTES, Sync::Never);
        close(again.expect("what LMDB has written is believed"));
    }
}

/// Reads and writes a state like a member does. Returns whether a write succeeded.
fn use_it(store: &Store) -> bool {
    let Ok(view) = store.view() else { return false };
    let _ = view.verify();
    let everything = TxnOp::single(Op::range(KeyRange::all()).0);
    let _ = view.query(&everything);
    let _ = (view.leases(), view.membership());
    let applied = view.applied();
    let mut reader = SnapshotReader::new(view);
    while let Ok(Some(_)) = reader.next_chunk(1 << 16) {}
    drop(reader);
    let mut is_written = false;
    for (op, index) in changes().into_iter().zip(applied.map_or(1, |last| last.index + 1)..) {
        let body = EntryBody::Command(Command::Txn(TxnOp::single(op.0)).into());
        let position = LogPosition { term: 1, node: 1, index };
        is_written |= store.apply(&[CommittedEntry { position, body }]).is_ok();
    }
    let _ = store.compact_step(1000);
    is_written
}

/// Operations that make LMDB reuse free pages, split pages and merge pages.
fn changes() -> [Op; 4] {
    [
        Op::put("k05", vec![5; 10]),
        Op::put("k11", vec![6; 9000]),
        Op::delete("k10".."k4"),
        Op::put("m", vec![7; 250]),
    ]
}

/// Applies the patches to a copy of a valid LMDB file. Each patch is `how: u8 ++ offset: u24 ++ bytes`:
///
/// ```text
/// how = 0xff            truncates the file at `offset`
/// how = 0x80 to 0xfe    overwrites `how & 0xf` bytes near the start of a page; `offset` is the page number (u8)
///                       and an offset in this page (u16, modulo PAGE_HEAD_BYTES)
/// how = 0x00 to 0x7f    overwrites `how` bytes at `offset` in the file
/// ```
fn patched(image: &[u8], patches: &[u8]) -> Vec<u8> {
    let (mut file, mut rest) = (image.to_vec(), patches);
    for _ in 0..PATCHES_MAX {
        let Some((&[how, high, middle, low], after)) = rest.split_first_chunk::<PATCH_HEAD_BYTES>()
        else {
            break;
        };
        rest = after;
        let in_page = usize::from(u16::from_be_bytes([middle, low]));
        let offset = match how {
            0x80..=0xfe => usize::from(high) * PAGE_BYTES + in_page % PAGE_HEAD_BYTES,
            _ => usize::from(high) << 16 | in_page,
        };
        let offset = offset % file.len().max(1);
        if how == 0xff {
            file.truncate(offset);
            continue;
        }
        let length = if how < 0x80 { how } else { how & 0xf };
        let length = usize::from(length).min(rest.len()).min(file.len() - offset);
        let (bytes, after) = rest.split_at(length);
        file[offset..offset + length].copy_from_slice(bytes);
        rest = after;
    }
    file
}

/// Returns the two valid LMDB files to patch: a small file, and a file with branch pages, long values and free lists.
fn images(dir: &Path) -> &'static [Vec<u8>; 2] {
    static IMAGES: OnceLock<[Vec<u8>; 2]> = OnceLock::new();
    IMAGES.get_or_init(|| [image(dir, 3), image(dir, 24)])
}

fn image(dir: &Path, keys: u64) -> Vec<u8> {
    let state = emptied(dir);
    let store = open(&state);
    let mut index = 0;
    let mut apply = |body: EntryBody| {
        index += 1;
        let position = LogPosition { term: 1, node: 1, index };
        store.apply(&[CommittedEntry { position, body }]).expect("an image can be made");
    };
    let command = |command: Command| EntryBody::Command(command.into());
    apply(EntryBody::Membership(Bytes::from_static(b"one and two")));
    let lease = LeaseId::from(1);
    apply(command(Command::Grant { id: Some(lease), ttl: Duration::from_secs(60) }));
    for key in 0..keys {
        let length = [10, 200, 300, 5000][key as usize % 4];
        let put = Op::put(format!("k{key:02}"), vec![key as u8; length]);
        let put = if key % 3 == 0 { put.lease(lease) } else { put };
        apply(command(Command::Txn(TxnOp::single(put.0))));
    }
    apply(command(Command::Txn(TxnOp::single(Op::delete("k2".."k3").0))));
    apply(command(Command::Compact((1 + keys / 3).into())));
    store.compact_step(1000).expect("an image can be made");
    close(store);
    fs::read(state.join("data.mdb")).expect("the image is there")
}

#[cfg(test)]
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let patch = |which: u8, how: u8, offset: u32, bytes: &[u8]| {
        let offset = offset.to_be_bytes();
        [&[which, how][..], &offset[1..], bytes].concat()
    };
    let seed = |name: &str, bytes: Vec<u8>| (name.to_owned(), bytes);
    // The page size, and the offsets of three fields in a page. `lmdb/audit.rs` describes the layout.
    let (page, flags, lower, nodes) = (4096, 10, 12, 16);
    let mut all = vec![
        seed("small", vec![0]),
        seed("large", vec![1]),
        seed("cut-off", patch(1, 0xff, 3 * page, &[])),
        seed("last-page-of-a-meta", patch(0, 8, 16 + 24 + 96, &[255; 8])),
        seed("root-of-a-meta", patch(0, 8, 16 + 24 + 48 + 40, &[2, 0, 0, 0, 0, 0, 0, 0])),
        seed("transaction-of-a-meta", patch(0, 8, 16 + 24 + 96 + 8, &[255; 8])),
    ];
    for at in 2..12 {
        let of_page = |how: u8, offset: u8, bytes: &[u8]| {
            [&[1, 0x80 | how, at, 0, offset][..], bytes].concat()
        };
        all.push(seed(&format!("flags-of-page-{at}"), of_page(2, flags, &[4, 0])));
        all.push(seed(&format!("bounds-of-page-{at}"), of_page(4, lower, &[255; 4])));
        all.push(seed(&format!("node-of-page-{at}"), of_page(2, nodes, &[16, 0])));
    }
    all
}
