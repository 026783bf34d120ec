//! Walks through the rows of a table in either direction, for a scan that merges several sources.

use super::tables::{RawRow, RawRows, ReversedRows};
use super::versioned_map::ScanOrder;
use crate::error::Fault;
use std::cmp::Ordering;

/// An iterator over a range of a table that can peek at the key of the next row without consuming the row.
pub(super) struct RowCursor<'a> {
    rows: OrderedRows<'a>,
    next: Option<RawRow<'a>>,
}

enum OrderedRows<'a> {
    Ascending(RawRows<'a>),
    Descending(ReversedRows<'a>),
}

impl<'a> OrderedRows<'a> {
    fn next(&mut self) -> Result<Option<RawRow<'a>>, Fault> {
        let row = match self {
            Self::Ascending(rows) => rows.next(),
            Self::Descending(rows) => rows.next(),
        };
        Ok(row.transpose()?)
    }

    fn order(&self) -> ScanOrder {
        match self {
            Self::Ascending(_) => ScanOrder::Ascending,
            Self::Descending(_) => ScanOrder::Descending,
        }
    }
}

impl<'a> RowCursor<'a> {
    pub(super) fn new(rows: RawRows<'a>) -> Result<Self, Fault> {
        Self::of(OrderedRows::Ascending(rows))
    }

    pub(super) fn reversed(rows: ReversedRows<'a>) -> Result<Self, Fault> {
        Self::of(OrderedRows::Descending(rows))
    }

    fn of(mut rows: OrderedRows<'a>) -> Result<Self, Fault> {
        let next = rows.next()?;
        Ok(Self { rows, next })
    }

    /// The key of the next row.
    pub(super) fn key(&self) -> Option<&'a [u8]> {
        self.next.map(|(key, _)| key)
    }

    pub(super) fn take(&mut self) -> Result<Option<RawRow<'a>>, Fault> {
        let taken = self.next;
        if taken.is_some() {
            self.next = self.rows.next()?;
        }
        Ok(taken)
    }

    /// Takes the next row if the scan reaches its key before `key`.
    pub(super) fn take_below(&mut self, key: &[u8]) -> Result<Option<RawRow<'a>>, Fault> {
        match self.key().map(|next| self.rows.order().compare(next, key)) {
            Some(Ordering::Less) => self.take(),
            _ => Ok(None),
        }
    }

    /// Takes the next row if its key is `key`, and returns its content.
    pub(super) fn take_at(&mut self, key: &[u8]) -> Result<Option<&'a [u8]>, Fault> {
        match self.key() {
            Some(next) if next == key => Ok(self.take()?.map(|(_, row)| row)),
            _ => Ok(None),
        }
    }

    /// Skips the next row if its key is `key`.
    pub(super) fn skip(&mut self, key: &[u8]) -> Result<(), Fault> {
        self.take_at(key).map(drop)
    }
}
