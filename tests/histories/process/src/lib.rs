//! The messages between the test and one of its processes.
//!
//! The test writes `(number, Order)` to the standard input, and the process answers with
//! `(number, Answer)` on its standard output. Each is one line of JSON. Orders run concurrently.

use serde::{Deserialize, Serialize};
use std::time::Duration;

pub type Key = u32;
pub type Element = u32;

/// A part of a transaction, which Elle calls a micro-operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// The list is `None` until it has been read.
    Read(Key, Option<Vec<Element>>),
    Append(Key, Element),
}

impl Step {
    pub fn key(&self) -> Key {
        match self {
            Self::Read(key, _) | Self::Append(key, _) => *key,
        }
    }

    pub fn is_append(&self) -> bool {
        matches!(self, Self::Append(..))
    }
}

/// The calls with which a process runs a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Api {
    /// `Client::transact`.
    Transact,
    /// `Client::txn`, which compares the revisions of the lists that it has read before.
    Txn,
    /// `Client::get` for one key, and `Client::range` for several. It cannot append.
    Read,
    /// Deliberately wrong: `Txn` without the comparisons.
    UncheckedTxn,
    /// Deliberately wrong: `Read` with `Consistency::Serializable`.
    StaleRead,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transaction {
    pub api: Api,
    pub steps: Vec<Step>,
    pub timeout: Duration,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Order {
    Run(Transaction),
    ListMembers,
    Promote(u64),
    Remove(u64),
    Replace { old: u64, new: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The steps of the order, with the lists that they have read. This is Elle's `:ok`.
    Committed(Vec<Step>),
    /// The order has had no effect, and never will. This is Elle's `:fail`.
    Failed(String),
    /// The order may have an effect, even later. This is Elle's `:info`.
    Unknown(String),
    Members(Vec<Member>),
    MembersChanged,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    pub id: u64,
    pub address: String,
    pub is_voter: bool,
    pub is_leader: bool,
}
