//! When a key expires: what a caller asks for, and the deadline that the group stores.

use std::num::NonZeroU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// When a written key expires. A [`Duration`] and a [`SystemTime`] convert into it.
///
/// The group stores a *deadline* with the key, and deletes the key when the
/// [group's time](crate::Client::group_time) reaches it. Durations and moments are rounded down to
/// milliseconds. [Keys that expire](crate::_docs::expiry) has the guarantees.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::Expiry;
/// use std::time::{Duration, UNIX_EPOCH};
///
/// let end_of_trial = UNIX_EPOCH + Duration::from_secs(4_102_444_800);
/// client.put("trials/acme", "1 seat").expiry(end_of_trial).await?;
/// client.put("trials/acme", "3 seats").expiry(Expiry::Keep).await?;
/// let trial = client.get("trials/acme").await?.expect("it has not expired");
/// assert_eq!(trial.expires_at, Some(end_of_trial));
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expiry {
    /// The key stays until it is deleted.
    Never,
    /// The key keeps the deadline or the lease that it has. A plain put with this option fails with
    /// [`KeyNotFound`](crate::Reason::KeyNotFound) if the key is gone, and so cannot bring an
    /// expired key back for ever.
    Keep,
    /// The key expires this long after the Raft leader has received the write.
    After(Duration),
    /// The key expires at this moment, or at once if the moment has passed.
    At(SystemTime),
}

impl From<Duration> for Expiry {
    fn from(time: Duration) -> Self {
        Self::After(time)
    }
}

impl From<SystemTime> for Expiry {
    fn from(moment: SystemTime) -> Self {
        Self::At(moment)
    }
}

/// A moment of the wall clock, in milliseconds since 1970.
///
/// The field is one more than that, so that the optional deadline of each mirrored entry takes one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(NonZeroU64);

impl Moment {
    /// The end of the year 9999, which each platform's `SystemTime` can hold. Each deadline is earlier.
    pub(crate) const MAX: Self = Self::new(253_402_300_799_999);

    const fn new(millis: u64) -> Self {
        Self(NonZeroU64::MIN.saturating_add(millis))
    }

    pub(crate) fn from_millis(millis: u64) -> Option<Self> {
        (millis <= Self::MAX.millis()).then_some(Self::new(millis))
    }

    /// Rounds down. A time outside of the range becomes the nearest moment within it.
    pub(crate) fn of(time: SystemTime) -> Self {
        Self::since_1970(time.duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    pub(crate) fn since_1970(time: Duration) -> Self {
        u64::try_from(time.as_millis()).ok().and_then(Self::from_millis).unwrap_or(Self::MAX)
    }

    pub(crate) fn millis(self) -> u64 {
        self.0.get() - 1
    }

    pub(crate) fn system_time(self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.millis())
    }

    /// The deadline that is `time` after this moment.
    #[cfg(feature = "node")]
    pub(crate) fn plus(self, time: Duration) -> Self {
        let sum = Self::since_1970(Duration::from_millis(self.millis()).saturating_add(time));
        sum.min(Self::new(Self::MAX.millis() - 1))
    }

    /// The time from `earlier` to this moment, or zero.
    #[cfg(feature = "node")]
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.millis().saturating_sub(earlier.millis()))
    }
}

/// The deadline that a put gives its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PutDeadline {
    At(Moment),
    /// The leader replaces this by `At` before it appends the write, so it is never in the log.
    After(Duration),
    /// The deadline that the key has, if it exists and has one.
    Keep,
}

impl PutDeadline {
    pub(crate) fn after(time: Duration) -> Self {
        // Encoded in whole milliseconds, such a time would become zero, which is refused as a mistake.
        if !time.is_zero() && time < Duration::from_millis(1) {
            return Self::At(Moment::new(0));
        }
        Self::After(time)
    }
}
