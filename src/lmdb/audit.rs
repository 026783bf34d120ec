//! Validates the pages of an LMDB data file before LMDB maps it.
//!
//! LMDB trusts every number in its file. If one bit flips in a page header, LMDB may read beyond its map or overwrite
//! its own memory, and the process dies or goes on with wrong data. So this module first follows everything that LMDB
//! would follow (page numbers, offsets, sizes), and checks it. It does not check the content of the rows, which their
//! own checksums protect.
//!
//! ```text
//! meta 0, meta 1 ─ the newer one ─┬─ free ──▶ leaves ─▶ lists of free pages
//!                                 └─ main ──▶ leaves ─▶ each table: branches ─▶ leaves ─▶ overflow pages
//!
//! page   number u64 | – u16 | flags u16 | lower u16 | upper u16 | offsets of nodes …      … nodes
//!                                         (overflow: pages u32)
//! node   leaf: size u32 | flags u16 | key size u16 | key | data, or the number of an overflow page
//!        branch: child u48 | key size u16 | key
//! ```
//!
//! The check verifies these invariants:
//! - Every reachable page lies within the file and carries its own number. No page is referenced twice, and no page is
//!   both in use and listed as free.
//! - The nodes of a page lie within it and do not overlap. Their keys ascend, and lie within the key range that the
//!   parent page assigns to the page.
//! - A tree has the depth, the page counts and the entry count that LMDB has recorded for it.
//! - The number of the last transaction is on the right meta page (0 if even, 1 if odd), and is far from overflowing.
//!   No list of free pages carries a higher transaction number.
//!
//! The layout is that of LMDB 0.9 on 64-bit systems, in the byte order of the host. On other systems nothing is
//! checked.

#![expect(clippy::host_endian_bytes, reason = "LMDB's files are in the byte order of the host")]

use crate::util::erased::sort_by_key;
use rustix::io::Errno;
use std::cmp::Ordering;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;

/// A file larger than this is checked only if damage is suspected, because a check at every start would take too long.
const AUDITED_BYTES: u64 = 256 << 20;

const MAGIC: u32 = 0xbeef_c0de;
const VERSION: u32 = 1;
const PAGE_SIZES: Range<usize> = 512..(64 << 10) + 1;
const PAGE_HEAD: usize = 16;
const NODE_HEAD: usize = 8;
const TREE_BYTES: usize = 48;
const DEPTH_MAX: u16 = 32;
/// The maximum number of pages by which the file may be shorter than its meta page says. An intact file can be shorter,
/// because LMDB does not write pages that were allocated and freed again within one transaction.
const UNWRITTEN_MAX: u64 = 1 << 16;
/// The largest transaction number that the check accepts; a larger number can only come from damage. LMDB increments
/// the number for each transaction, and the number must not wrap around to 0.
const TRANSACTION_MAX: u64 = 1 << 62;
/// The first page after the two meta pages.
const FIRST_PAGE: u64 = 2;

const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const OVERFLOW: u16 = 0x04;
const META: u16 = 0x08;

/// The flag of a leaf entry whose data is stored on overflow pages.
const BIG: u16 = 0x01;
/// The flag of a leaf entry whose data describes a table: the root page and the counts of the table's tree.
const TREE: u16 = 0x02;
/// The flag of a tree whose keys are integers.
const INTEGER_KEYS: u16 = 0x08;
/// The page number that LMDB stores as the root of an empty tree.
const NO_PAGE: u64 = u64::MAX;

/// How much of a file is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Depth {
    /// Checks the tree structure. A file larger than `AUDITED_BYTES` is not checked at all.
    Small,
    /// Checks the tree structure of a file of any size, and also that every page in use can be read.
    All,
}

/// Why a file failed the check.
#[derive(Debug)]
pub(super) enum Finding {
    /// The file is damaged. The string names the page and what is wrong with it.
    Wrong(String),
    Io(io::Error),
}

impl From<io::Error> for Finding {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Wrong("a page is beyond its end".to_owned()),
            // An unreadable page counts as damage, because reading it through LMDB's map would kill the process.
            _ if Errno::from_io_error(&error) == Some(Errno::IO) => {
                Self::Wrong("a page cannot be read".to_owned())
            }
            _ => Self::Io(error),
        }
    }
}

fn wrong<T>(page: u64, what: &str) -> Result<T, Finding> {
    Err(Finding::Wrong(format!("page {page}: {what}")))
}

/// Checks the file at `path`. A missing file passes the check. A file in another format also passes, because LMDB
/// itself refuses to open such a file.
pub(super) fn audit(path: &Path, depth: Depth) -> Result<(), Finding> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let length = file.metadata()?.len();
    if cfg!(not(target_pointer_width = "64")) || (depth == Depth::Small && length > AUDITED_BYTES) {
        return Ok(());
    }
    let Some(meta) = newest_meta(&mut file)? else { return Ok(()) };
    if meta.transaction > TRANSACTION_MAX {
        return wrong(0, "its transaction number is impossible");
    }
    let in_file = length / meta.page_bytes as u64;
    if meta.pages > in_file + UNWRITTEN_MAX {
        return wrong(in_file, "it is beyond the end of the file");
    }
    let seen = vec![false; usize::try_from(meta.pages).expect("a page for each of the file")];
    let mut audit = Audit { depth, file, page_bytes: meta.page_bytes, in_file, seen };
    let mut tables = Vec::new();
    audit.tree(&meta.main, Keys::Bytes, &mut |audit, page, node| {
        if node.flags & TREE == 0 || node.data.len() != TREE_BYTES {
            return wrong(page, "an entry of the main tree is not a table");
        }
        audit.plain_flags(page, node.data, 0)?;
        tables.push(Tree::read(node.data));
        Ok(())
    })?;
    for table in tables {
        audit.tree(&table, Keys::Bytes, &mut |_, page, node| match node.flags & TREE {
            0 => Ok(()),
            _ => wrong(page, "a row is marked as a table"),
        })?;
    }
    let mut free = Vec::new();
    audit.tree(&meta.free, Keys::Integers, &mut |audit, page, node| {
        if !(1..=meta.transaction).contains(&number(node.key)) {
            return wrong(page, "it lists pages that a later transaction freed");
        }
        let list = match node.big {
            Some((first, length)) => audit.read(first, PAGE_HEAD, length)?,
            None => node.data.to_vec(),
        };
        check_free(page, &list)?;
        free.extend(
            list.as_chunks::<8>()
                .0
                .iter()
                .skip(1)
                .take(number(&list) as usize)
                .map(|it| number(it)),
        );
        Ok(())
    })?;
    // Mark the free pages last, when all pages in use are marked, to detect a page that is both free and in use.
    free.into_iter().try_for_each(|page| audit.visit(page, "it is free and in use"))?;
    let unwritten = (in_file..meta.pages).find(|page| !audit.seen[*page as usize]);
    unwritten.map_or(Ok(()), |page| wrong(page, "it is beyond the end of the file"))
}

/// The content of the newer meta page.
struct Meta {
    page_bytes: usize,
    /// The number of pages, the two meta pages included.
    pages: u64,
    transaction: u64,
    free: Tree,
    main: Tree,
}

/// Returns the newer of the two meta pages, or `None` if the file's format is unknown. LMDB itself refuses such a file.
fn newest_meta(file: &mut File) -> Result<Option<Meta>, Finding> {
    const BYTES: usize = PAGE_HEAD + 24 + 2 * TREE_BYTES + 16;
    let mut metas = Vec::new();
    let mut at = 0;
    for page in 0..2 {
        let mut bytes = [0; BYTES];
        file.seek(SeekFrom::Start(at))?;
        match file.read_exact(&mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let meta = &bytes[PAGE_HEAD..];
        let is_meta = short(&bytes[10..]) & META != 0;
        if !is_meta || word(meta) != MAGIC || word(&meta[4..]) != VERSION {
            return Ok(None);
        }
        let page_bytes = word(&meta[24..]) as usize;
        if !page_bytes.is_power_of_two() || !PAGE_SIZES.contains(&page_bytes) {
            return wrong(page, "its page size is impossible");
        }
        let (free, main) = (&meta[24..], &meta[24 + TREE_BYTES..]);
        if short(&free[4..]) != INTEGER_KEYS || short(&main[4..]) != 0 {
            return wrong(page, "it has unknown flags");
        }
        let tail = &main[TREE_BYTES..];
        let (free, main) = (Tree::read(free), Tree::read(main));
        let (pages, transaction) = (number(tail).saturating_add(1), number(&tail[8..]));
        metas.push(Meta { page_bytes, pages, transaction, free, main });
        at += page_bytes as u64;
    }
    let (second, first) = (metas.pop(), metas.pop());
    let (Some(first), Some(second)) = (first, second) else { return Ok(None) };
    if first.page_bytes != second.page_bytes {
        return wrong(0, "its page size differs from that of page 1");
    }
    let (page, newest) = match second.transaction > first.transaction {
        true => (1, second),
        false => (0, first),
    };
    // LMDB writes even transactions to page 0, and odd ones to page 1.
    if newest.transaction % 2 != page {
        return wrong(page, "its transaction number belongs on the other meta page");
    }
    Ok(Some(newest))
}

/// LMDB's stored description of a B-tree: its root page, and the counts of its pages and entries. The audit compares
/// these counts with the actual tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Tree {
    depth: u16,
    branch_pages: u64,
    leaf_pages: u64,
    overflow_pages: u64,
    entries: u64,
    root: u64,
}

impl Tree {
    fn read(bytes: &[u8]) -> Self {
        Self {
            depth: short(&bytes[6..]),
            branch_pages: number(&bytes[8..]),
            leaf_pages: number(&bytes[16..]),
            overflow_pages: number(&bytes[24..]),
            entries: number(&bytes[32..]),
            root: number(&bytes[40..]),
        }
    }
}

/// How the keys of a tree are ordered.
#[derive(Clone, Copy)]
enum Keys {
    Bytes,
    Integers,
}

impl Keys {
    fn compare(self, left: &[u8], right: &[u8]) -> Ordering {
        match self {
            Self::Bytes => left.cmp(right),
            Self::Integers => number(left).cmp(&number(right)),
        }
    }
}

/// An entry of a leaf or of a branch.
struct Node<'page> {
    key: &'page [u8],
    flags: u16,
    data: &'page [u8],
    /// If the data is on overflow pages: the number of the first such page, and the length of the data in bytes.
    big: Option<(u64, usize)>,
    child: u64,
}

type Visit<'visit> = dyn FnMut(&mut Audit, u64, &Node<'_>) -> Result<(), Finding> + 'visit;

struct Audit {
    depth: Depth,
    file: File,
    page_bytes: usize,
    /// The number of pages that fit into the file.
    in_file: u64,
    /// Whether each page was reached already.
    seen: Vec<bool>,
}

/// The state of a walk through one tree: what it has counted so far, and what to do with each entry.
struct Walk<'walk> {
    keys: Keys,
    counted: Tree,
    visit: &'walk mut Visit<'walk>,
}

impl Audit {
    /// Checks a tree, and passes each of its entries to `visit`.
    fn tree<'walk>(
        &mut self,
        tree: &Tree,
        keys: Keys,
        visit: &'walk mut Visit<'walk>,
    ) -> Result<(), Finding> {
        let none = Tree { branch_pages: 0, leaf_pages: 0, overflow_pages: 0, entries: 0, ..*tree };
        let mut walk = Walk { keys, counted: none, visit };
        let is_empty = tree.root == NO_PAGE && tree.depth == 0;
        if !is_empty {
            if !(1..=DEPTH_MAX).contains(&tree.depth) {
                return wrong(tree.root, "the depth of its tree is impossible");
            }
            self.walk(&mut walk, tree.root, tree.depth, None, None)?;
        }
        match walk.counted == *tree {
            true => Ok(()),
            false => wrong(tree.root, "its tree does not have the recorded pages and entries"),
        }
    }

    fn walk(
        &mut self,
        walk: &mut Walk<'_>,
        at: u64,
        depth: u16,
        lowest: Option<&[u8]>,
        below: Option<&[u8]>,
    ) -> Result<(), Finding> {
        self.visit_used(at)?;
        let page = self.read(at, 0, self.page_bytes)?;
        let kind = if depth == 1 { LEAF } else { BRANCH };
        if number(&page) != at || short(&page[10..]) != kind {
            return wrong(at, "it has the number or type of another page");
        }
        let nodes = nodes(at, &page, kind)?;
        if kind == LEAF {
            walk.counted.leaf_pages += 1;
            walk.counted.entries += nodes.len() as u64;
        } else {
            walk.counted.branch_pages += 1;
        }
        check_keys(at, walk.keys, &nodes, kind, lowest, below)?;
        for (index, node) in nodes.iter().enumerate() {
            if kind == BRANCH {
                // LMDB ignores the first key of a branch: the first child holds all keys below the second key.
                let lowest = if index == 0 { lowest } else { Some(node.key) };
                let below = nodes.get(index + 1).map(|next| next.key).or(below);
                self.walk(walk, node.child, depth - 1, lowest, below)?;
                continue;
            }
            if let Some((first, length)) = node.big {
                walk.counted.overflow_pages += self.overflow(first, length)?;
            }
            (walk.visit)(self, at, node)?;
        }
        Ok(())
    }

    /// Checks the consecutive overflow pages of a value of `length` bytes, and returns how many there are. There may be
    /// more pages than the value needs.
    fn overflow(&mut self, first: u64, length: usize) -> Result<u64, Finding> {
        self.visit_used(first)?;
        let head = self.read(first, 0, PAGE_HEAD)?;
        let pages = u64::from(word(&head[12..]));
        let needed = (PAGE_HEAD - 1 + length) / self.page_bytes + 1;
        if number(&head) != first || short(&head[10..]) != OVERFLOW || pages < needed as u64 {
            return wrong(first, "it is not the first overflow page of a value");
        }
        (first + 1..first.saturating_add(pages)).try_for_each(|page| self.visit_used(page))?;
        if self.depth == Depth::All {
            (first..first + pages).try_for_each(|page| self.read(page, 0, PAGE_HEAD).map(drop))?;
        }
        Ok(pages)
    }

    fn visit_used(&mut self, page: u64) -> Result<(), Finding> {
        if page >= self.in_file {
            return wrong(page, "it is beyond the end of the file");
        }
        self.visit(page, "it is used twice")
    }

    /// Marks a page as reached. If it was reached before, fails with the message in the argument `twice`.
    fn visit(&mut self, page: u64, twice: &str) -> Result<(), Finding> {
        let index = usize::try_from(page).ok().filter(|_| page >= FIRST_PAGE);
        let seen = index.and_then(|index| self.seen.get_mut(index));
        match seen.map(|seen| std::mem::replace(seen, true)) {
            Some(false) => Ok(()),
            Some(true) => wrong(page, twice),
            None => wrong(page, "it does not exist"),
        }
    }

    /// Reads `length` bytes, beginning `skip` bytes into a page. They may extend into the next pages.
    fn read(&mut self, page: u64, skip: usize, length: usize) -> Result<Vec<u8>, Finding> {
        self.file.seek(SeekFrom::Start(page * self.page_bytes as u64 + skip as u64))?;
        let mut bytes = vec![0; length];
        self.file.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Fails unless `tree`, LMDB's record of a table, has the flags `expected` and zero padding.
    fn plain_flags(&self, page: u64, tree: &[u8], expected: u16) -> Result<(), Finding> {
        let (pad, flags) = (word(tree), short(&tree[4..]));
        if pad == 0 && flags == expected {
            Ok(())
        } else {
            wrong(page, "a table has unknown flags")
        }
    }
}

/// Parses the entries (LMDB's *nodes*) of page `at`, in stored order. Fails if they overlap or extend beyond the page.
fn nodes(at: u64, page: &[u8], kind: u16) -> Result<Vec<Node<'_>>, Finding> {
    let (lower, upper) = (usize::from(short(&page[12..])), usize::from(short(&page[14..])));
    // In a page of 64 KiB, `upper` is 0 for the end of the page, because that offset does not fit into 16 bits.
    let upper = if upper == 0 { page.len() } else { upper };
    let is_sane = lower > PAGE_HEAD && lower % 2 == 0 && lower <= upper && upper <= page.len();
    if !is_sane {
        return wrong(at, "the bounds of its free space are impossible");
    }
    let mut nodes = Vec::with_capacity((lower - PAGE_HEAD) / 2);
    let mut ranges = Vec::with_capacity(nodes.capacity());
    for offset in page[PAGE_HEAD..lower].as_chunks::<2>().0 {
        let start = usize::from(short(offset));
        let bytes = page.get(start..).filter(|it| start >= upper && it.len() >= NODE_HEAD);
        let node = bytes.and_then(|bytes| node(bytes, kind));
        let Some((node, length)) = node else { return wrong(at, "a node extends beyond it") };
        nodes.push(node);
        ranges.push(start..start + length);
    }
    sort_by_key(&mut ranges, |range| range.start);
    match ranges.windows(2).all(|pair| pair[0].end <= pair[1].start) {
        true => Ok(nodes),
        false => wrong(at, "its nodes overlap"),
    }
}

/// Parses one entry of a page, and returns its length too; `None` if it extends beyond the page or has unknown flags.
fn node(bytes: &[u8], kind: u16) -> Option<(Node<'_>, usize)> {
    let (size, flags, key_bytes) = (word(bytes), short(&bytes[4..]), short(&bytes[6..]));
    let key = bytes.get(NODE_HEAD..NODE_HEAD + usize::from(key_bytes))?;
    let data = &bytes[NODE_HEAD + key.len()..];
    let (length, big) = match (kind, flags) {
        (BRANCH, _) => (0, None),
        (_, BIG) => (8, Some((number(data.get(..8)?), size as usize))),
        (_, 0 | TREE) => (size as usize, None),
        _ => return None,
    };
    let child = u64::from(size) | u64::from(flags) << 32;
    let node = Node { key, flags, data: data.get(..length)?, big, child };
    Some((node, NODE_HEAD + key.len() + length))
}

fn check_keys(
    at: u64,
    keys: Keys,
    nodes: &[Node<'_>],
    kind: u16,
    lowest: Option<&[u8]>,
    below: Option<&[u8]>,
) -> Result<(), Finding> {
    // LMDB ignores the first key of a branch.
    let compared = &nodes[usize::from(kind == BRANCH)..];
    if matches!(keys, Keys::Integers) && compared.iter().any(|node| node.key.len() != 8) {
        return wrong(at, "a key is not a number");
    }
    let rise = |pair: &[Node<'_>]| keys.compare(pair[0].key, pair[1].key).is_lt();
    let within = |node: &Node<'_>| {
        lowest.is_none_or(|lowest| keys.compare(lowest, node.key).is_le())
            && below.is_none_or(|below| keys.compare(node.key, below).is_lt())
    };
    match compared.windows(2).all(rise) && compared.iter().all(within) {
        true => Ok(()),
        false => wrong(at, "its keys are out of order"),
    }
}

/// Checks a list of free pages. The list must consist of a count, followed by that many page numbers in descending
/// order.
fn check_free(page: u64, list: &[u8]) -> Result<(), Finding> {
    let count = list.get(..8).map(number);
    let count = count.filter(|count| *count < list.len() as u64 / 8);
    let Some(count) = count else { return wrong(page, "a list of free pages is cut off") };
    let pages: Vec<u64> =
        list.as_chunks::<8>().0.iter().skip(1).take(count as usize).map(|it| number(it)).collect();
    match pages.windows(2).all(|pair| pair[0] > pair[1]) {
        true => Ok(()),
        false => wrong(page, "a list of free pages is out of order"),
    }
}

/// The 64-bit number at the front of `bytes`. The caller has checked the length.
fn number(bytes: &[u8]) -> u64 {
    u64::from_ne_bytes(*bytes.first_chunk().expect("the caller has checked the length"))
}

fn word(bytes: &[u8]) -> u32 {
    u32::from_ne_bytes(*bytes.first_chunk().expect("the caller has checked the length"))
}

fn short(bytes: &[u8]) -> u16 {
    u16::from_ne_bytes(*bytes.first_chunk().expect("the caller has checked the length"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lmdb::{Env, Options, Sync, close, open};
    use heed::types::Bytes;
    use heed::{CommitOrAbort, Database};
    use std::ops::Bound;
    use std::time::Duration;

    const OPTIONS: Options =
        Options { map_bytes: 256 << 20, tables: 2, readers: 8, sync: Sync::Never };

    struct Dice(u64);

    impl Dice {
        fn roll(&mut self, sides: u64) -> u64 {
            self.0 ^= self.0 << 13;
            self.0 ^= self.0 >> 7;
            self.0 ^= self.0 << 17;
            self.0 % sides
        }
    }

    fn tables(env: &Env) -> [Database<'static, Bytes, Bytes>; 2] {
        let made = env.create_databases_and_commit(env.write_txn().unwrap(), |opener, txn| {
            let first = opener.create_database(txn, Some("first"))?;
            let second = opener.create_database(txn, Some("second"))?;
            Ok::<_, heed::Error>(CommitOrAbort::<_, ()>::Commit([first, second]))
        });
        made.unwrap().unwrap_commit()
    }

    /// Puts and deletes many rows of all sizes in one transaction, so that pages split, merge, and are reused.
    fn change(env: &Env, tables: &[Database<'static, Bytes, Bytes>; 2], dice: &mut Dice) {
        let mut txn = env.write_txn().unwrap();
        for _ in 0..dice.roll(200) {
            let table = &tables[dice.roll(2) as usize];
            let key = vec![b'k'; 1 + dice.roll(400) as usize];
            let key = [&dice.roll(3000).to_be_bytes()[..], &key].concat();
            match dice.roll(20) {
                0..12 => {
                    let length = [10, 100, 300, 2000, 20_000][dice.roll(5) as usize];
                    let value = vec![7; dice.roll(length) as usize];
                    table.put(&mut txn, &key, &value).unwrap();
                }
                12..19 => {
                    let next = table.get_greater_than_or_equal_to(&txn, &key).unwrap();
                    if let Some(key) = next.map(|(key, _)| key.to_vec()) {
                        table.delete(&mut txn, &key).unwrap();
                    }
                }
                _ => {
                    let end = [&key[..], &[0xff]].concat();
                    let range = (Bound::Included(&key[..7]), Bound::Excluded(&end[..]));
                    table.delete_range(&mut txn, &range).unwrap();
                }
            }
        }
        txn.commit().unwrap();
    }

    #[test]
    #[expect(clippy::print_stdout, reason = "a failure can be repeated with the printed seed")]
    fn the_page_check_accepts_intact_lmdb_files_and_never_panics_on_damaged_files() {
        use std::os::unix::fs::FileExt;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("data.mdb");
        let seed = u64::from(std::process::id()) | 1;
        println!("seed {seed}");
        let mut dice = Dice(seed);
        for round in 0..6 {
            let env = open(dir.path(), OPTIONS).unwrap();
            let tables = tables(&env);
            // A reader keeps LMDB from reusing pages, which makes the lists of free pages long.
            let reader = (round % 3 == 0).then(|| env.clone().static_read_txn().unwrap());
            for _ in 0..20 {
                change(&env, &tables, &mut dice);
            }
            if round == 2 {
                let mut txn = env.write_txn().unwrap();
                tables.iter().for_each(|table| table.clear(&mut txn).unwrap());
                txn.commit().unwrap();
            }
            drop(reader);
            assert!(close(env, Duration::from_secs(5)));
            audit(&file, Depth::Small).unwrap();
        }
        let whole = std::fs::read(&file).unwrap();
        assert!(whole.len() > 1 << 20, "{} bytes are too few for this test", whole.len());
        let writer = std::fs::File::options().write(true).open(&file).unwrap();
        let set = |at: usize, byte: u8| writer.write_all_at(&[byte], at as u64).unwrap();
        let mut found = 0;
        for flip in 0..400 {
            let pages = whole.len() as u64 / 4096;
            let head = if flip % 8 == 0 { 4096 } else { 40 };
            let at = (dice.roll(pages) * 4096 + dice.roll(head)) as usize;
            set(at, whole[at] ^ 1 << dice.roll(8));
            found += usize::from(audit(&file, Depth::Small).is_err());
            set(at, whole[at]);
        }
        assert!(found > 0, "none of 400 flipped bits was found");
        // A file cut in half fails the audit. A file cut inside its first meta page passes; LMDB refuses it.
        std::fs::write(&file, &whole[..whole.len() / 2]).unwrap();
        audit(&file, Depth::Small).unwrap_err();
        std::fs::write(&file, &whole[..100]).unwrap();
        audit(&file, Depth::Small).unwrap();
        std::fs::write(&file, whole).unwrap();
        audit(&file, Depth::Small).unwrap();
    }
}
