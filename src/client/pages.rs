//! Reads a whole range page by page, as it was at one revision.
//!
//! The first page sets the revision, and the other pages are read at that revision. A page of a past revision is the
//! same on every member, so only the first read has to be linearizable.
//!
//! ```text
//! page 1: [start, end)              latest         ─▶ entries a..f, more, revision 70
//! page 2: [after f, end)            at revision 70 ─▶ entries g..m, more
//! page 3: [after m, end)            at revision 70 ─▶ entries n..z
//! ```
//!
//! Each page begins after the last key of the page before, so entries come in ascending or descending order of their
//! keys. For any other order the client reads all entries first, and then sorts them.

use super::answers::{malformed, with_total_wait};
use super::sender::{Freshness, RequestSender};
use crate::error::{Error, ErrorKind, Result};
use crate::types::{
    Consistency, KeyValue, OpKind, OpResult, Page, RangeOp, Revision, Shows, SortBy, TxnOp,
};
use crate::util::erased::sort_by_key;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of entries that the client requests for one page.
const PAGE_ENTRIES_MAX: u32 = 1000;

/// How many times `read_all` may start over because its revision was compacted between two pages.
pub(super) const BEGUN_ANEW_MAX: usize = 4;

/// The part of a range that has not been read yet.
#[derive(Clone, Debug)]
pub(crate) struct Pages {
    sender: RequestSender,
    op: RangeOp,
    fresh: Freshness,
    timeout: Option<Duration>,
    /// The revision at which the first page was read.
    revision: Option<Revision>,
    /// How many more entries to read. `None` if there is no limit.
    left: Option<u32>,
    done: bool,
    order: Order,
}

/// Gathers the pages of a whole range.
pub(super) trait PageCollector: Default {
    fn add(&mut self, page: Vec<KeyValue>);

    /// Whether the next page has to have its values.
    fn needs_values(&self) -> bool {
        true
    }
}

impl PageCollector for Vec<KeyValue> {
    fn add(&mut self, page: Vec<KeyValue>) {
        self.extend(page);
    }
}

/// The order that the application has requested. Pages arrive in key order, so for any other order the client reads all
/// pages and then sorts the entries.
#[derive(Clone, Copy, Debug)]
struct Order {
    by: SortBy,
    descending: bool,
    limit: u32,
    strip_values: bool,
}

impl Pages {
    pub(super) fn new(
        sender: RequestSender,
        mut op: RangeOp,
        fresh: Freshness,
        timeout: Option<Duration>,
    ) -> Self {
        let RangeOp { sort: by, descending, limit, keys_only, .. } = op;
        let strip_values = by == SortBy::Value && keys_only;
        let done = op.shows == Shows::Count;
        op.shows = Shows::Entries;
        let order = Order { by, descending, limit, strip_values };
        if by != SortBy::Key {
            op.sort = SortBy::Key;
            op.descending = false;
            op.limit = 0;
            op.keys_only &= !strip_values;
        }
        let left = (op.limit > 0).then_some(op.limit);
        Self { sender, op, fresh, timeout, revision: None, left, done, order }
    }

    /// Adds the entries that the size of an answer has cut off `page`, the answer to `op`.
    pub(super) async fn complete(
        sender: &RequestSender,
        mut op: RangeOp,
        page: &mut Page,
        timeout: Option<Duration>,
    ) -> Result<()> {
        let limit = op.limit as usize;
        let pinned = *op.at.get_or_insert(page.revision);
        match page.entries.last() {
            // Any other order needs all entries.
            _ if op.sort != SortBy::Key => page.entries.clear(),
            Some(last) if op.descending => op.range.end = Some(last.key.clone()),
            Some(last) => op.range.start = first_after(&last.key),
            None => {}
        }
        if limit > 0 {
            // One further entry shows whether there are more.
            op.limit = (op.limit - page.entries.len() as u32).saturating_add(1);
        }
        let fresh =
            Freshness { consistency: Consistency::Serializable, revision_min: Some(pinned) };
        page.entries.extend(Self::new(sender.clone(), op, fresh, timeout).read_all().await?.0);
        page.more = limit > 0 && page.entries.len() > limit;
        page.is_cut_off = false;
        if page.more {
            page.entries.truncate(limit);
        }
        Ok(())
    }

    /// Streams the entries in the requested order.
    pub(super) fn entries(self) -> BoxStream<'static, Result<KeyValue>> {
        if self.order.by == SortBy::Key || self.done {
            let pages = stream::try_unfold(self, async |mut pages: Self| {
                let page = pages.next().await?;
                Ok::<_, Error>(page.map(|page| (page, pages)))
            });
            return pages
                .map_ok(|page| stream::iter(page.into_iter().map(Ok)))
                .try_flatten()
                .boxed();
        }
        let all = async move { self.read_all().await.map(|(entries, _)| entries) };
        let all = stream::once(all).map_ok(|all| stream::iter(all.into_iter().map(Ok)));
        all.try_flatten().boxed()
    }

    /// Reads all entries, and returns them with the revision at which they were read. If that revision is compacted
    /// meanwhile, the range is read again at a newer one. A timeout that was set applies to the whole read.
    pub(super) async fn read_all(self) -> Result<(Vec<KeyValue>, Revision)> {
        let order = self.order;
        let (mut all, revision) = self.collect().await?;
        if order.by != SortBy::Key {
            order.arrange(&mut all);
        }
        Ok((all, revision))
    }

    /// Like [`read_all`](Self::read_all), for any collector, and in the order of the keys.
    pub(super) async fn collect<C: PageCollector>(self) -> Result<(C, Revision)> {
        let total = self.timeout;
        // If the timeout is so long that the addition overflows, there is no deadline.
        let deadline = total.and_then(|total| Instant::now().checked_add(total));
        let mut anew = 0;
        loop {
            match self.clone().read_once(deadline).await {
                Err(error) if error.kind() == ErrorKind::Compacted && self.op.at.is_none() => {
                    anew += 1;
                    if anew > BEGUN_ANEW_MAX {
                        return Err(error);
                    }
                }
                Err(error) => {
                    return Err(total.map_or(error.clone(), |total| with_total_wait(error, total)));
                }
                read => return read,
            }
        }
    }

    async fn read_once<C: PageCollector>(
        mut self,
        deadline: Option<Instant>,
    ) -> Result<(C, Revision)> {
        let left = |deadline: Instant| deadline.saturating_duration_since(Instant::now());
        let mut all = C::default();
        loop {
            self.timeout = deadline.map(left).or(self.timeout);
            let Some(page) = self.next().await? else { break };
            all.add(page);
            self.op.keys_only |= !all.needs_values();
        }
        Ok((all, self.revision()?))
    }

    /// The revision of all pages, once the first one was read.
    pub(crate) fn revision(&self) -> Result<Revision> {
        self.revision.ok_or_else(|| malformed("range read: no revision"))
    }

    pub(crate) fn is_done(&self) -> bool {
        self.done
    }

    /// Reads the next page. Returns `None` after the last one. After an error, the next call reads
    /// the same page.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>> {
        if self.done {
            return Ok(None);
        }
        let mut op = self.op.clone();
        op.limit = self.left.unwrap_or(PAGE_ENTRIES_MAX).min(PAGE_ENTRIES_MAX);
        let txn = TxnOp::single(OpKind::Range(op));
        let mut outcome = self.sender.query(txn, self.fresh, self.timeout).await?;
        let Some(OpResult::Range(page)) = outcome.results.pop() else {
            return Err(malformed("outcome of a range read"));
        };
        self.go_on_after(&page)?;
        Ok(Some(page.entries))
    }

    fn go_on_after(&mut self, page: &Page) -> Result<()> {
        if self.revision.is_none() {
            self.revision = Some(page.revision);
            let pinned = *self.op.at.get_or_insert(page.revision);
            let consistency = Consistency::Serializable;
            self.fresh = Freshness { consistency, revision_min: Some(pinned) };
        }
        if let Some(left) = &mut self.left {
            *left = left.saturating_sub(u32::try_from(page.entries.len()).unwrap_or(u32::MAX));
        }
        self.done = !page.more || self.left == Some(0);
        match page.entries.last() {
            _ if self.done => {}
            Some(last) if self.op.descending => self.op.range.end = Some(last.key.clone()),
            Some(last) => self.op.range.start = first_after(&last.key),
            None => return Err(malformed("page: empty, and not the last")),
        }
        // No further page is needed if no key can lie between the last key of this page and the bound of the range.
        self.done |= self.op.range.is_empty();
        Ok(())
    }
}

impl Order {
    /// Sorts the entries in the same way as a member sorts a page. Entries that compare equal are ordered by key, in
    /// descending order if the sort is descending.
    fn arrange(&self, entries: &mut Vec<KeyValue>) {
        match self.by {
            SortBy::Key => {}
            SortBy::Value => self.sort(entries, |kv| kv.value.clone()),
            SortBy::CreateRevision => self.sort(entries, |kv| kv.create_revision),
            SortBy::ModRevision => self.sort(entries, |kv| kv.mod_revision),
            SortBy::Version => self.sort(entries, |kv| kv.version),
        }
        if self.limit > 0 {
            entries.truncate(self.limit as usize);
        }
        if self.strip_values {
            entries.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
    }

    fn sort<K: Ord>(&self, entries: &mut [KeyValue], key: impl Fn(&KeyValue) -> K) {
        sort_by_key(entries, key);
        if self.descending {
            entries.reverse();
        }
    }
}

/// Returns the smallest key that is greater than `key`.
pub(crate) fn first_after(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    Bytes::from(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::KeyRange;

    #[test]
    fn the_next_page_starts_at_the_smallest_key_after_the_last_one_read() {
        let rest = KeyRange::from(first_after(b"k")..);
        assert!(!rest.contains(b"k") && rest.contains(b"k\0"));
    }
}
