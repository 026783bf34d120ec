//! Hashes and verifies passwords, with Argon2id.
//!
//! A hash takes tens of milliseconds and 19 MiB. So hashes run on blocking threads, [`HASHES_MAX`] at a time, and a
//! member remembers each user's last correct password under a key that only this process knows. A thousand clients of
//! one user then cost one hash.
//!
//! The attempts for one user run one after the other, and each failure delays the next by [`PAUSE`]. That also holds for
//! a remembered password: otherwise its quick answer would tell a right guess from a wrong one. No account is locked.
//! All unknown names count as one user.

use crate::api::auth::{Caller, PasswordHash};
use crate::error::{Error, LoginRefusal, Reason};
use crate::mvcc::StoredUser;
use crate::raft::run_blocking;
use crate::types::Secret;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use argon2::{Algorithm, Argon2, Block, Params, Version};
use ring::hmac;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout_at};

/// The first byte of a stored hash. It stands for the parameters in [`derive()`]. The salt and the hash follow.
const VERSION: u8 = 1;
const SALT_BYTES: usize = 16;
const HASH_BYTES: usize = 32;
const HASHES_MAX: usize = 2;
/// glibc returns a freed allocation above 32 MiB to the system at once. It keeps smaller ones for
/// each thread, which adds up to hundreds of MiB. The unused part is only address space.
const ALLOCATION_BYTES: usize = 33 << 20;
/// The most logins that wait at one member.
const WAITING_MAX: usize = 4096;
/// The least time from a wrong password to the next attempt for the same user.
const PAUSE: Duration = Duration::from_millis(250);

pub(crate) struct Passwords {
    hashing: Arc<Semaphore>,
    waiting: Semaphore,
    /// The key under which passwords are remembered.
    key: OnceLock<hmac::Key>,
    /// By user id; 0 for all unknown names.
    users: Mutex<VecMap<u64, Arc<tokio::sync::Mutex<Attempts>>>>,
}

#[derive(Default)]
struct Attempts {
    next: Option<Instant>,
    /// The last correct password under [`Passwords::key`], and the caller that it has proved.
    known: Option<(hmac::Tag, Caller)>,
    /// The same for the last wrong password. Repeating it is no new guess, so it causes no pause. Otherwise clients that
    /// still have the old password would delay those with the new one.
    wrong: Option<(hmac::Tag, Caller)>,
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            hashing: Arc::new(Semaphore::new(HASHES_MAX)),
            waiting: Semaphore::new(WAITING_MAX),
            key: OnceLock::new(),
            users: Mutex::default(),
        }
    }
}

impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").finish_non_exhaustive()
    }
}

impl Passwords {
    /// Hashes a new password with a new salt.
    pub(crate) async fn hash(
        &self,
        password: &Secret,
        deadline: Instant,
    ) -> Result<PasswordHash, Error> {
        let salt = random::<SALT_BYTES>()?;
        let hash = self.queued(deadline, self.derive(password, salt)).await?;
        Ok(PasswordHash([&[VERSION][..], &salt, &hash].concat().into()))
    }

    /// Returns the caller if `password` is that of `user`. Without a user, it does the same work, and fails.
    pub(crate) async fn verify(
        &self,
        user: Option<&StoredUser>,
        password: &Secret,
        deadline: Instant,
    ) -> Result<Caller, Error> {
        let id = user.map_or(0, |user| user.id);
        let attempts = Arc::clone(self.users.lock().ignore_poison().get_or_default(id));
        let key = hmac::Key::new(hmac::HMAC_SHA256, &random::<32>()?);
        let key = self.key.get_or_init(|| key);
        let verify = async {
            let mut attempts = attempts.lock().await;
            let (caller, text) = (user.map(StoredUser::by_password), password.0.as_bytes());
            let is = |remembered: Option<(hmac::Tag, Caller)>| {
                remembered.is_some_and(|(tag, of)| {
                    Some(of) == caller && hmac::verify(key, text, tag.as_ref()).is_ok()
                })
            };
            let refusal = || Error::from(Reason::from(LoginRefusal::WrongPassword));
            if is(attempts.wrong) {
                return Err(refusal());
            }
            if let Some(next) = attempts.next {
                sleep_until(next).await;
            }
            // Count the attempt as failed until it has succeeded, so that cancelling it does not avoid the pause.
            attempts.next = Some(Instant::now() + PAUSE);
            let is_known = is(attempts.known);
            let is_right = is_known || {
                let stored = user.and_then(|user| parts(user.password.as_ref()?));
                let found =
                    self.derive(password, stored.map_or([0; SALT_BYTES], |it| it.0)).await?;
                // Compare through the keyed hash, whose comparison takes constant time.
                let found = hmac::sign(key, &found);
                stored.is_some_and(|(_, hash)| hmac::verify(key, hash, found.as_ref()).is_ok())
            };
            let remembered = caller.map(|caller| (hmac::sign(key, text), caller));
            match is_right {
                true => (attempts.next, attempts.known) = (None, remembered),
                false => attempts.wrong = remembered,
            }
            caller.filter(|_| is_right).ok_or_else(refusal)
        };
        self.queued(deadline, verify).await
    }

    /// Forgets the users for which `exists` is false.
    pub(crate) fn retain(&self, exists: impl Fn(u64) -> bool) {
        self.users.lock().ignore_poison().retain(|id, _| *id == 0 || exists(*id));
    }

    /// Runs `work` as one of the waiting logins, until the deadline.
    async fn queued<T>(
        &self,
        deadline: Instant,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let _waiting = self.waiting.try_acquire().map_err(|_| Reason::TooManyRequests)?;
        timeout_at(deadline, work).await.map_err(|_| Reason::TooManyRequests)?
    }

    async fn derive(
        &self,
        password: &Secret,
        salt: [u8; SALT_BYTES],
    ) -> Result<[u8; HASH_BYTES], Error> {
        // The thread keeps the permit, because it goes on if this future is dropped.
        let permit = Arc::clone(&self.hashing).acquire_owned().await;
        let password = password.clone();
        let hash = run_blocking(move || (derive(&password, &salt), permit).0).await?;
        hash.map_err(|error| Reason::AssertionFailed { detail: format!("Argon2: {error}") }.into())
    }
}

/// The salt and the hash. `None` for a hash of another version, which no password matches.
fn parts(stored: &PasswordHash) -> Option<([u8; SALT_BYTES], &[u8])> {
    let (salt, hash) = stored.0.strip_prefix(&[VERSION])?.split_first_chunk()?;
    Some((*salt, hash))
}

/// Argon2id with 19 MiB, two passes and one lane, as OWASP recommends.
fn derive(password: &Secret, salt: &[u8]) -> Result<[u8; HASH_BYTES], argon2::Error> {
    let (kib, passes) = (19 * 1024, 2);
    // A simulation runs thousands of logins, and its hashes are never stored beyond it.
    #[cfg(feature = "sim")]
    let (kib, passes) = if crate::sim::world().is_some() { (8, 1) } else { (kib, passes) };
    let params = Params::new(kib, passes, 1, Some(HASH_BYTES))?;
    let mut hash = [0; HASH_BYTES];
    let mut memory = Vec::new();
    memory
        .try_reserve_exact(ALLOCATION_BYTES / Block::SIZE)
        .map_err(|_| argon2::Error::OutOfMemory)?;
    memory.resize(params.block_count(), Block::new());
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into_with_memory(password.0.as_bytes(), salt, &mut hash, memory)
        .map(|()| hash)
}

/// Random bytes from the operating system.
pub(super) fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| Reason::AssertionFailed {
        detail: format!("cannot draw a random number: {error}"),
    })?;
    Ok(bytes)
}
