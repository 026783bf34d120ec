//! What the pilot knows about the addresses of the replicas.

use crate::member::addresses::locator::Locator;
use crate::replica::list_history::ListHistory;
use crate::vec_map::VecMap;
use tokio::time::Instant;

pub(super) struct Contacts {
    pub(super) locator: Locator,
    /// The addresses of the latest lookup.
    pub(super) listed: Vec<String>,
    pub(super) list_history: ListHistory,
    /// When each address has last refused a connection, as long as the replica has not joined.
    pub(super) refused: VecMap<String, Instant>,
    /// When this replica has last asked all listed replicas.
    pub(super) searched: Option<Instant>,
    /// Set while this replica's address is a guess: when the list has last lacked this replica.
    pub(super) guessed_at: Option<Instant>,
}

impl Contacts {
    pub(super) fn new(locator: Locator) -> Self {
        Self {
            locator,
            listed: Vec::new(),
            list_history: ListHistory::default(),
            refused: VecMap::new(),
            searched: None,
            guessed_at: None,
        }
    }
}
