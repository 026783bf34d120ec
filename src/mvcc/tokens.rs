//! The tokens that the group has given to users. The state has only their hashes, so a backup cannot be used to log in.
//!
//! The state machine reads no clock. The leader proposes `TokenTick` commands at intervals, members report the tokens
//! that they have seen in use, and a token ends when too many ticks have passed since its last use.

use super::hash;
use super::head::Head;
use super::records::{COUNT_MAX, HASHED_TOKEN, MetaRow, Table, TableRow};
use crate::api::auth::{Caller, TOKEN_TICKS, TokenDigest};
use crate::codec::layout::{Input, Layout, Malformed, layout};
use crate::types::limits;
use crate::util::vec_map::VecMap;

/// The row with all tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TokenRow {
    /// The number of `TokenTick` commands so far.
    ticks: u64,
    all: VecMap<TokenDigest, Token>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Token {
    caller: Caller,
    /// The value of `ticks` at the last reported use.
    used_tick: u64,
    /// The log index of the last reported use. It orders the tokens within a tick.
    used_index: u64,
}
layout!(struct Token { caller, used_tick, used_index });

impl Layout for TokenRow {
    fn write(&self, out: &mut Vec<u8>) {
        let all: Vec<_> = self.all.iter().map(|(digest, token)| (*digest, *token)).collect();
        (self.ticks, all).write(out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let (ticks, all): (u64, Vec<(TokenDigest, Token)>) = Layout::read(input)?;
        let is_possible = ticks <= COUNT_MAX
            && all.is_sorted_by(|one, next| one.0 < next.0)
            && all.iter().all(|(_, token)| token.used_tick <= ticks);
        if is_possible {
            Ok(Self { ticks, all: all.into_iter().collect() })
        } else {
            Err(Malformed)
        }
    }
}

impl TableRow for TokenRow {
    const TABLE: Table = Table::Meta;
}

impl MetaRow for TokenRow {
    const KEY: &'static [u8] = b"tokens";
}

impl Token {
    fn hash(self, digest: TokenDigest) -> u128 {
        hash::of_row(HASHED_TOKEN, |bytes| (digest, self).write(bytes))
    }

    fn user(self) -> u64 {
        match self.caller {
            Caller::User { id, .. } => id,
            Caller::Member | Caller::Anonymous { .. } => 0,
        }
    }
}

impl TokenRow {
    /// What the row adds to the hash of the state. A row that was never changed adds nothing.
    pub(super) fn hash(&self) -> u128 {
        let each = self.all.iter().map(|(digest, token)| token.hash(*digest));
        each.fold(u128::from(self.ticks), u128::wrapping_add)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn ticks(&self) -> u64 {
        self.ticks
    }

    /// The caller for which a token stands.
    #[cfg(any(test, feature = "auth"))]
    pub(crate) fn caller(&self, digest: TokenDigest) -> Option<Caller> {
        self.all.get(&digest).map(|token| token.caller)
    }

    /// Whether a report of the token's use would extend its life.
    pub(crate) fn has_aged(&self, digest: TokenDigest) -> bool {
        self.all.get(&digest).is_some_and(|token| token.used_tick < self.ticks)
    }

    pub(super) fn add(&mut self, head: &mut Head, digest: TokenDigest, caller: Caller) {
        if self.all.len() >= limits::TOKENS_MAX
            && let Some(oldest) = self.oldest_of_largest_user()
            && let Some(token) = self.all.remove(&oldest)
        {
            head.subtract(token.hash(oldest));
        }
        self.set(head, digest, caller);
    }

    /// Chooses the token that makes room. A user that logs in again and again thus replaces only its own tokens.
    fn oldest_of_largest_user(&self) -> Option<TokenDigest> {
        let mut counts = VecMap::<u64, usize>::new();
        self.all.values().for_each(|token| *counts.get_or_default(token.user()) += 1);
        let (user, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let own = self.all.iter().filter(|(_, token)| token.user() == user);
        own.min_by_key(|(_, token)| token.used_index).map(|(digest, _)| *digest)
    }

    pub(super) fn note_used(&mut self, head: &mut Head, digests: &[TokenDigest]) {
        for digest in digests {
            if let Some(token) = self.all.get(digest) {
                self.set(head, *digest, token.caller);
            }
        }
    }

    fn set(&mut self, head: &mut Head, digest: TokenDigest, caller: Caller) {
        let used_index = head.applied.map_or(0, |at| at.index);
        let token = Token { caller, used_tick: self.ticks, used_index };
        head.add(token.hash(digest));
        if let Some(old) = self.all.insert(digest, token) {
            head.subtract(old.hash(digest));
        }
    }

    /// Applies a `TokenTick`. A token gets one tick more than its idle time, which leaves time to report its use.
    pub(super) fn tick(&mut self, head: &mut Head) {
        self.ticks += 1;
        head.add(1);
        let oldest = self.ticks.saturating_sub(u64::from(TOKEN_TICKS) + 1);
        self.retain_tokens(head, |token| token.used_tick >= oldest);
    }

    /// Removes the tokens whose caller is not valid.
    pub(super) fn retain(&mut self, head: &mut Head, is_valid: impl Fn(Caller) -> bool) {
        self.retain_tokens(head, |token| is_valid(token.caller));
    }

    fn retain_tokens(&mut self, head: &mut Head, stays: impl Fn(&Token) -> bool) {
        self.all.retain(|digest, token| {
            let stays = stays(token);
            if !stays {
                head.subtract(token.hash(*digest));
            }
            stays
        });
    }
}
