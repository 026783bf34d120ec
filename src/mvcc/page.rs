//! Reads one page of a range: filters, sorts and counts its entries, and applies the limits.
//!
//! ```text
//! keys of the range ──▶ revision filters ──▶ sort ──▶ limit of entries and of bytes ──▶ entries, more
//!        └─ count
//! ```
//!
//! The whole range is sorted before the limits are applied, so a page has the entries that come first in the sort
//! order.
//!
//! `count` is the number of keys in the range, regardless of filters and limits. To count them, the scan must go to the
//! end of the range. A caller that reads page by page can ask for the entries without the count ([`Shows::Entries`]).
//! If such a page is sorted by key, the scan stops at the end of the page.

use super::read::{Reader, ScanLimit, key_value};
use super::records::Image;
use super::versioned_map::ScanOrder;
use crate::error::Fault;
use crate::lmdb::SCAN_ROWS_MIN;
use crate::types::{KeyValue, Page, RangeOp, Revision, Shows, SortBy, limits};
use bytes::Bytes;
use std::cmp::Ordering;
use std::ops::ControlFlow;

/// The fixed number of bytes charged for each entry against a page's byte limit, in addition to its key and value.
const ENTRY_BYTES: usize = 64;
/// The values of a page of this size are loaded with read-ahead, however few they are.
const SCAN_BYTES_MIN: usize = 512 << 10;

impl Reader<'_> {
    /// One page of a range.
    pub(super) fn page(&self, op: &RangeOp) -> Result<Page, Fault> {
        let (listing, count) = self.list(op, &ScanLimit::for_read())?;
        let is_scan = listing.kept.len() >= SCAN_ROWS_MIN || listing.kept_bytes >= SCAN_BYTES_MIN;
        let _scan = (is_scan && self.reads_regions).then(|| self.read_ahead.for_scan());
        let (entries, more) = listing.finish()?;
        Ok(Page::new(entries, more, count, self.revision))
    }

    /// The size of each entry of a page, and whether more entries follow the page. The result is incomplete if the scan
    /// needs more keys than `scan_limit` allows.
    pub(super) fn page_sizes(
        &self,
        op: &RangeOp,
        scan_limit: &ScanLimit,
    ) -> Result<(Vec<usize>, bool), Fault> {
        let (mut listing, _) = self.list(op, scan_limit)?;
        listing.trim();
        let bytes =
            |entry: &Entry| if op.keys_only { ENTRY_BYTES + entry.key.len() } else { entry.bytes };
        Ok((listing.kept.iter().map(bytes).collect(), listing.next.is_some()))
    }

    /// Scans the range. Returns the candidates for the page, and the number of keys in the range if `op` asks for it.
    fn list<'op>(
        &'op self,
        op: &'op RangeOp,
        scan_limit: &ScanLimit,
    ) -> Result<(Listing<'op, 'op>, u64), Fault> {
        let mut count = 0;
        // A write counts the keys that it scans, and members of all versions have to count alike.
        // So only a scan without a limit may run backwards, and stop early.
        let is_backwards = op.sort == SortBy::Key && op.descending && scan_limit.is_unlimited();
        let order = if is_backwards { ScanOrder::Descending } else { ScanOrder::Ascending };
        let mut listing = Listing::new(op, self, order);
        self.scan_in_order(&op.range, order, op.at, scan_limit, &mut |key, found| {
            count += u64::from(op.shows != Shows::Entries);
            if op.shows != Shows::Count && !listing.is_decided() {
                let image = found.image(key)?;
                if op.sort == SortBy::Value && scan_limit.value(image.value.len()).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                listing.add(key, image)?;
            }
            Ok(match op.shows == Shows::Entries && listing.is_decided() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            })
        })?;
        Ok((listing, count))
    }
}

/// Collects the entries of a page while its range is scanned.
///
/// A page has as many entries as the limits allow, but at least one. Further scanning can only push an entry further
/// back in the sort order, so an entry that is beyond the limits can be dropped before the scan ends. The scan
/// therefore holds at most about two pages in memory.
struct Listing<'op, 'txn> {
    op: &'op RangeOp,
    reader: &'op Reader<'txn>,
    /// Whether the scan finds the entries in the order of the page.
    is_in_order: bool,
    kept: Vec<Entry>,
    kept_bytes: usize,
    /// The first entry in sort order that was dropped because it did not fit. The page ends before this entry.
    next: Option<Entry>,
}

/// A candidate for the page. `value` is loaded only if the page is sorted by value.
struct Entry {
    key: Bytes,
    image: Image,
    value: Option<Bytes>,
    bytes: usize,
}

impl<'op, 'txn> Listing<'op, 'txn> {
    fn new(op: &'op RangeOp, reader: &'op Reader<'txn>, order: ScanOrder) -> Self {
        let is_in_order =
            op.sort == SortBy::Key && op.descending == (order == ScanOrder::Descending);
        Self { op, reader, is_in_order, kept: Vec::new(), kept_bytes: 0, next: None }
    }

    /// Whether the page is final: it is full, and no key that is scanned later can enter it.
    fn is_decided(&self) -> bool {
        self.next.is_some() && self.is_in_order
    }

    fn add(&mut self, key: &[u8], image: Image) -> Result<(), Fault> {
        if !passes(self.op, &image) {
            return Ok(());
        }
        let sorts_by_value = self.op.sort == SortBy::Value;
        let value_bytes = if self.op.keys_only && !sorts_by_value { 0 } else { image.value.len() };
        let value = sorts_by_value.then(|| self.reader.value(key, &image)).transpose()?;
        let bytes = ENTRY_BYTES + key.len() + value_bytes;
        let entry = Entry { key: Bytes::copy_from_slice(key), image, value, bytes };
        // If an earlier entry in sort order was dropped, drop this entry even if it would fit: a page must have no gap.
        if self.next.as_ref().is_some_and(|next| next.compare(&entry, self.op).is_lt()) {
            return Ok(());
        }
        self.kept_bytes += bytes;
        self.kept.push(entry);
        // Trim as soon as a limit is exceeded if the page has the order of the scan.
        // For any other order each `trim` must reorder the entries, so wait until they exceed twice the limit.
        let slack = if self.is_in_order { 1 } else { 2 };
        if self.kept.len() > self.entries_max().saturating_mul(slack)
            || self.kept_bytes > limits::PAGE_BYTES_MAX * slack
        {
            self.trim();
        }
        Ok(())
    }

    fn entries_max(&self) -> usize {
        match self.op.limit {
            0 => usize::MAX,
            limit => limit as usize,
        }
    }

    /// Sorts the entries and drops those that do not fit into the page.
    fn trim(&mut self) {
        self.kept.sort_unstable_by(|a, b| a.compare(b, self.op));
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.bytes;
            bytes <= limits::PAGE_BYTES_MAX
        };
        let page = self.kept.iter().take_while(fits).count().max(1).min(self.entries_max());
        if page < self.kept.len() {
            self.next = self.kept.drain(page..).next();
        }
        self.kept_bytes = self.kept.iter().map(|entry| entry.bytes).sum();
    }

    fn finish(mut self) -> Result<(Vec<KeyValue>, bool), Fault> {
        self.trim();
        let entries = self.kept.into_iter().map(|entry| {
            let value = match entry.value {
                _ if self.op.keys_only => Bytes::new(),
                Some(value) => value,
                None => self.reader.value(&entry.key, &entry.image)?,
            };
            Ok(key_value(entry.key, &entry.image, value))
        });
        Ok((entries.collect::<Result<_, Fault>>()?, self.next.is_some()))
    }
}

impl Entry {
    fn compare(&self, other: &Self, op: &RangeOp) -> Ordering {
        let by = match op.sort {
            SortBy::Key => Ordering::Equal,
            SortBy::Value => self.value.cmp(&other.value),
            SortBy::CreateRevision => self.image.create_revision.cmp(&other.image.create_revision),
            SortBy::ModRevision => self.image.modified.revision.cmp(&other.image.modified.revision),
            SortBy::Version => self.image.version.cmp(&other.image.version),
        };
        let order = by.then_with(|| self.key.cmp(&other.key));
        if op.descending { order.reverse() } else { order }
    }
}

/// Whether an entry passes the revision filters.
fn passes(op: &RangeOp, image: &Image) -> bool {
    let within = |revision: Revision, min: Option<Revision>, max: Option<Revision>| {
        min.is_none_or(|min| revision >= min) && max.is_none_or(|max| revision <= max)
    };
    within(image.modified.revision, op.mod_revision_min, op.mod_revision_max)
        && within(image.create_revision, op.create_revision_min, op.create_revision_max)
}
