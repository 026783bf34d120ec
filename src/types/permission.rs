//! Permissions: what a role allows, and the text form in which files and the command line write it.

use super::KeyRange;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt::{self, Write};
use std::str::FromStr;

/// A right that a role grants, such as reading a range of keys or taking a lock. Permissions add
/// up, and none denies.
///
/// Files and the command line use the text form, which `Display` writes and `FromStr` reads. In a key or a name, `%`
/// and two hexadecimal digits stand for one byte, such as `%20` for a space.
///
/// | text | allows |
/// |---|---|
/// | `read key a`, `write prefix a/`, `read-write range a c`, `read from a`, `read all` | reading or writing keys |
/// | `lock nightly` | taking the lock |
/// | `election scheduler`, `observe scheduler` | standing in the election; only seeing its leader |
/// | `register mail`, `discover mail` | registering instances of the service; only finding them |
/// | `shards orders`, `route orders` | owning these shards; only looking their owners up |
/// | `job a`, `semaphore a`, `rw-lock a`, `barrier a`, `counter a`, `ids a`, `worker-id a`, `queue a` | using that recipe |
/// | `lock nightly within shop/` | the same, in a [namespace](crate::Client::namespace) |
/// | `monitor`, `operate`, `backup` | see the variants |
///
/// ```
/// use quorate::{KeyRange, auth::Permission};
///
/// let parsed: Permission = "read-write prefix billing/".parse()?;
/// assert_eq!(parsed, Permission::read_write(KeyRange::prefix("billing/")));
/// assert_eq!(Permission::lock("nightly run").within("shop/").to_string(), "lock nightly%20run within shop/");
/// # Ok::<(), quorate::auth::BadPermission>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Permission {
    /// Reading or writing a range of keys.
    Keys {
        /// The keys.
        range: KeyRange,
        /// Whether they may be read, written, or both.
        access: Access,
    },
    /// Using one recipe, such as a lock, by its name.
    Recipe {
        /// The recipe, and how it may be used.
        usage: RecipeUse,
        /// The name that the application gives to the recipe.
        name: String,
        /// The prefix of the client's namespace. Empty for a client without one.
        namespace: Bytes,
    },
    /// Reading a member's events, the status of replicas and the list of leases, and the locks, elections, shards and jobs
    /// outside of namespaces. It includes what processes report about their work and
    /// configurations.
    Monitor,
    /// Compacting the history, changing the members, moving the leadership, and founding a group again.
    Operate,
    /// Taking backups. A backup has all keys, and the hashes of all passwords.
    Backup,
}

/// The kind of access that a [`Permission`] allows to its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// Get, range, watch, and the comparisons of a transaction.
    Read,
    /// Put and delete.
    Write,
    /// Both.
    ReadWrite,
}

/// The kind of use that a [`Permission`] allows of a recipe.
///
/// ```
/// use quorate::auth::{Permission, RecipeUse};
/// assert!(matches!(Permission::lock("a"), Permission::Recipe { usage: RecipeUse::Lock, .. }));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RecipeUse {
    /// Taking a lock.
    Lock,
    /// Standing in an election, and observing it.
    Election,
    /// Observing an election.
    Observe,
    /// Registering and discovering the instances of a service.
    Register,
    /// Discovering the instances of a service.
    Discover,
    /// Owning shards, and looking their owners up.
    Shards,
    /// Looking up the owners of shards.
    Route,
    /// Running a job, and reading its record.
    Job,
    /// Taking the permits of a semaphore.
    Semaphore,
    /// Taking a read-write lock, as a reader or a writer.
    RwLock,
    /// Waiting at a barrier.
    Barrier,
    /// Reading and changing a counter.
    Counter,
    /// Getting unique ids.
    Ids,
    /// Taking a worker id.
    WorkerId,
    /// Pushing and taking the tasks of a work queue.
    Queue,
}

/// The error for text that is not a [`Permission`].
///
/// ```
/// let error = "read billing/".parse::<quorate::auth::Permission>().unwrap_err();
/// assert!(error.to_string().contains("read prefix PREFIX"));
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct BadPermission(String);

/// For each use of a recipe: its word in the text form, the kinds in the recipe's keys, and the access that it needs.
const RECIPES: [(RecipeUse, &str, &[&str], Access); 15] = [
    (RecipeUse::Lock, "lock", &["lock"], Access::ReadWrite),
    (RecipeUse::Election, "election", ELECTION_KINDS, Access::ReadWrite),
    (RecipeUse::Observe, "observe", ELECTION_KINDS, Access::Read),
    (RecipeUse::Register, "register", SERVICE_KINDS, Access::ReadWrite),
    (RecipeUse::Discover, "discover", SERVICE_KINDS, Access::Read),
    (RecipeUse::Shards, "shards", &["shards"], Access::ReadWrite),
    (RecipeUse::Route, "route", &["shards"], Access::Read),
    (RecipeUse::Job, "job", &["job"], Access::ReadWrite),
    (RecipeUse::Semaphore, "semaphore", &["semaphore"], Access::ReadWrite),
    (RecipeUse::RwLock, "rw-lock", &["rw-lock"], Access::ReadWrite),
    (RecipeUse::Barrier, "barrier", &["barrier"], Access::ReadWrite),
    (RecipeUse::Counter, "counter", &["counter"], Access::ReadWrite),
    (RecipeUse::Ids, "ids", &["ids"], Access::ReadWrite),
    (RecipeUse::WorkerId, "worker-id", &["worker-id"], Access::ReadWrite),
    (RecipeUse::Queue, "queue", &["queue"], Access::ReadWrite),
];
const ELECTION_KINDS: &[&str] = &["election", "election-priority"];
const SERVICE_KINDS: &[&str] = &["service", "service-down"];

impl Access {
    /// Whether reading is allowed.
    pub(crate) fn reads(self) -> bool {
        self != Self::Write
    }

    /// Whether writing is allowed.
    pub(crate) fn writes(self) -> bool {
        self != Self::Read
    }
}

impl Permission {
    /// Allows reading and watching these keys.
    pub fn read(keys: impl Into<KeyRange>) -> Self {
        Self::Keys { range: keys.into(), access: Access::Read }
    }

    /// Allows putting and deleting these keys.
    pub fn write(keys: impl Into<KeyRange>) -> Self {
        Self::Keys { range: keys.into(), access: Access::Write }
    }

    /// Allows reading and writing these keys.
    pub fn read_write(keys: impl Into<KeyRange>) -> Self {
        Self::Keys { range: keys.into(), access: Access::ReadWrite }
    }

    /// Allows taking a lock. All users with this permission can also remove each other from the lock.
    pub fn lock(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Lock, name.into())
    }

    /// Allows standing in an election. All users with this permission can also remove each other from it.
    pub fn election(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Election, name.into())
    }

    /// Allows observing the leader of an election.
    pub fn observe(election: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Observe, election.into())
    }

    /// Allows registering and discovering the instances of a service.
    pub fn register(service: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Register, service.into())
    }

    /// Allows discovering the instances of a service.
    pub fn discover(service: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Discover, service.into())
    }

    /// Allows owning shards, and looking their owners up.
    pub fn shards(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Shards, name.into())
    }

    /// Allows looking up the owners of shards.
    pub fn route(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Route, name.into())
    }

    /// Allows running a job, and reading its record.
    pub fn job(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Job, name.into())
    }

    /// Allows taking the permits of a semaphore.
    pub fn semaphore(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Semaphore, name.into())
    }

    /// Allows taking a read-write lock, as a reader or a writer.
    pub fn rw_lock(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::RwLock, name.into())
    }

    /// Allows waiting at a barrier.
    pub fn barrier(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Barrier, name.into())
    }

    /// Allows reading and changing a counter.
    pub fn counter(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Counter, name.into())
    }

    /// Allows getting unique ids.
    pub fn ids(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Ids, name.into())
    }

    /// Allows taking a worker id.
    pub fn worker_id(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::WorkerId, name.into())
    }

    /// Allows pushing and taking the tasks of a work queue.
    pub fn queue(name: impl Into<String>) -> Self {
        Self::recipe(RecipeUse::Queue, name.into())
    }

    fn recipe(usage: RecipeUse, name: String) -> Self {
        Self::Recipe { usage, name, namespace: Bytes::new() }
    }

    /// The same permission for a client in the [namespace](crate::Client::namespace) `prefix`. `Monitor`, `Operate` and
    /// `Backup` concern the whole group, and stay as they are.
    #[must_use]
    pub fn within(self, prefix: impl AsRef<[u8]>) -> Self {
        let prefixed = |key: &[u8]| Bytes::from([prefix.as_ref(), key].concat());
        match self {
            Self::Keys { range: KeyRange { start, end }, access } => {
                let end = end.map(|end| prefixed(&end)).or_else(|| KeyRange::prefix(&prefix).end);
                Self::Keys { range: KeyRange { start: prefixed(&start), end }, access }
            }
            Self::Recipe { usage, name, namespace } => {
                Self::Recipe { usage, name, namespace: prefixed(&namespace) }
            }
            Self::Monitor | Self::Operate | Self::Backup => self,
        }
    }

    /// The ranges of keys that this permission names, and the access to each. An election and a service have two ranges.
    /// `Monitor`, `Operate` and `Backup` name none.
    #[must_use]
    pub fn keys(&self) -> Vec<(KeyRange, Access)> {
        match self {
            Self::Keys { range, access } => vec![(range.clone(), *access)],
            Self::Recipe { usage, name, namespace } => {
                let (_, _, kinds, access) = RECIPES[*usage as usize];
                let prefix = |kind| [&namespace[..], recipe_prefix(kind, name).as_bytes()].concat();
                kinds.iter().map(|kind| (KeyRange::prefix(prefix(kind)), access)).collect()
            }
            Self::Monitor | Self::Operate | Self::Backup => Vec::new(),
        }
    }

    /// Whether a role can hold only one of the two: they are equal, or they are for the same range of keys.
    pub(crate) fn is_replaced_by(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Keys { range, .. }, Self::Keys { range: other, .. }) => range == other,
            _ => self == other,
        }
    }
}

/// The prefix of all keys of the lock, election or service `name`. The name is percent-encoded, so that it has no
/// slash, and the prefixes of two names never overlap. A recipe of your own can use it too, with a kind of its own.
///
/// ```
/// assert_eq!(quorate::auth::recipe_prefix("lock", "a/b"), "quorate/lock/a%2Fb/");
/// ```
#[must_use]
pub fn recipe_prefix(kind: &str, name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    format!("quorate/{kind}/{}/", encode(name.as_bytes(), is_plain))
}

/// The kind and the name of the recipe that has `key`, as [`recipe_prefix`] has got them.
pub(crate) fn recipe_of(key: &[u8]) -> Option<(&str, String)> {
    let mut parts = str::from_utf8(key).ok()?.strip_prefix("quorate/")?.split('/');
    let kind = parts.next()?;
    Some((kind, String::from_utf8(decode(parts.next()?).ok()?).ok()?))
}

/// The start of a name from the application, for an error or a log.
pub(crate) fn shown_name(name: &str) -> String {
    const CHARS_MAX: usize = 64;
    match name.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

fn encode(bytes: &[u8], is_plain: impl Fn(u8) -> bool) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len()), |mut text, &byte| {
        match is_plain(byte) {
            true => text.push(char::from(byte)),
            // Writing to a string cannot fail.
            false => drop(write!(text, "%{byte:02X}")),
        }
        text
    })
}

/// Encodes a key or a name as one word of the text form.
fn word(bytes: &[u8]) -> String {
    match bytes {
        [] => EMPTY.to_owned(),
        _ => encode(bytes, |byte| byte.is_ascii_graphic() && !b"%\"".contains(&byte)),
    }
}

/// The word for an empty key or name.
const EMPTY: &str = "\"\"";

fn decode(word: &str) -> Result<Vec<u8>, BadPermission> {
    if word == EMPTY {
        return Ok(Vec::new());
    }
    if word.contains('"') {
        return Err(BadPermission(format!(
            "`{word}` has a quotation mark: leave it out, and write %20 for a space or %22 for the mark itself"
        )));
    }
    let mut parts = word.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let digits = part.get(..2).filter(|it| it.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let byte =
            digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()).ok_or_else(|| {
                BadPermission(format!(
                    "in `{word}`, % needs two hexadecimal digits: write %25 for a percent sign"
                ))
            })?;
        bytes.push(byte);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    Ok(bytes)
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keys { range, access } => {
                f.write_str(match access {
                    Access::Read => "read",
                    Access::Write => "write",
                    Access::ReadWrite => "read-write",
                })?;
                let start = word(&range.start);
                match &range.end {
                    _ if *range == KeyRange::all() => f.write_str(" all"),
                    _ if range.as_key().is_some() => write!(f, " key {start}"),
                    _ if *range == KeyRange::prefix(&range.start) => write!(f, " prefix {start}"),
                    Some(end) => write!(f, " range {start} {}", word(end)),
                    None => write!(f, " from {start}"),
                }
            }
            Self::Recipe { usage, name, namespace } => {
                write!(f, "{} {}", RECIPES[*usage as usize].1, word(name.as_bytes()))?;
                if namespace.is_empty() { Ok(()) } else { write!(f, " within {}", word(namespace)) }
            }
            Self::Monitor => f.write_str("monitor"),
            Self::Operate => f.write_str("operate"),
            Self::Backup => f.write_str("backup"),
        }
    }
}

impl FromStr for Permission {
    type Err = BadPermission;

    fn from_str(text: &str) -> Result<Self, BadPermission> {
        let unknown = || {
            BadPermission(format!(
                "`{}` is not a permission. Write one of: read key KEY, read prefix PREFIX, read range START END, read \
                 from START, read all, the same with write or read-write; lock, election, observe, register, \
                 discover, shards, route, job, semaphore, rw-lock, barrier, counter, ids, worker-id or queue with NAME, \
                 and optionally within PREFIX; monitor, operate, backup",
                text.trim().escape_debug()
            ))
        };
        let words: Vec<&str> = text.split_whitespace().collect();
        let (first, rest) = words.split_first().ok_or_else(unknown)?;
        let first = first.to_ascii_lowercase().replace('_', "-");
        let is = |word: &str, keyword: &str| word.eq_ignore_ascii_case(keyword);
        if let Some((usage, ..)) = RECIPES.iter().find(|(_, word, ..)| *word == first) {
            let (name, namespace) = match rest {
                [name] => (name, Vec::new()),
                [name, within, prefix] if is(within, "within") => (name, decode(prefix)?),
                _ => return Err(unknown()),
            };
            let name = String::from_utf8(decode(name)?).map_err(|_| unknown())?;
            return Ok(Self::recipe(*usage, name).within(namespace));
        }
        let access = match (&first[..], rest) {
            ("monitor", []) => return Ok(Self::Monitor),
            ("operate", []) => return Ok(Self::Operate),
            ("backup", []) => return Ok(Self::Backup),
            ("read", _) => Access::Read,
            ("write", _) => Access::Write,
            ("read-write" | "readwrite", _) => Access::ReadWrite,
            _ => return Err(unknown()),
        };
        let range = match rest {
            [all] if is(all, "all") => KeyRange::all(),
            [kind, key] if is(kind, "key") => KeyRange::key(decode(key)?),
            [kind, prefix] if is(kind, "prefix") => KeyRange::prefix(decode(prefix)?),
            [kind, start] if is(kind, "from") => (decode(start)?..).into(),
            [kind, start, end] if is(kind, "range") => (decode(start)?..decode(end)?).into(),
            _ => return Err(unknown()),
        };
        Ok(Self::Keys { range, access })
    }
}

impl Serialize for Permission {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Permission {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl fmt::Display for BadPermission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Shows the text, because a `main` that returns an error prints this form.
impl fmt::Debug for BadPermission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for BadPermission {}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn text_as_people_type_it_means_the_same_as_clean_text() {
        let clean = Permission::read_write(KeyRange::prefix("Billing/"));
        for typed in ["READ-write  Prefix\tBilling/\r\n", " readwrite prefix Billing%2f"] {
            assert_eq!(typed.parse(), Ok(clean.clone()));
        }
        for wrong in ["", "read", "read prefix a b", "lock a b", "read key 100%", "lock \"a\""] {
            assert!(wrong.parse::<Permission>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_permission_within_a_namespace_covers_only_that_namespace() {
        let all = Permission::read(..).within("shop/");
        assert_eq!(all, Permission::read(KeyRange::prefix("shop/")));
        let lock = Permission::lock("a/b").within("shop/").keys();
        assert_eq!(lock, [(KeyRange::prefix("shop/quorate/lock/a%2Fb/"), Access::ReadWrite)]);
    }

    proptest! {
        #[test]
        fn the_text_form_reads_back(start: Vec<u8>, end: Vec<u8>, name: String, at in 0..RECIPES.len()) {
            let all = [
                Permission::read(start.clone()),
                Permission::write(KeyRange::prefix(&start)),
                Permission::read_write(start.clone()..end.clone()),
                Permission::read(start..),
                Permission::recipe(RECIPES[at].0, name).within(end),
            ];
            for permission in all {
                prop_assert_eq!(permission.to_string().parse(), Ok(permission));
            }
        }
    }
}
