//! The slots of a job, and which of them is due. Inside the recipe a time is a number of milliseconds since 1970.

use crate::error::Result;
use crate::recipes::bad_option;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::{Duration, SystemTime};

/// The year 9999. Every platform can represent the times up to it.
const MILLIS_MAX: u64 = 253_370_764_800_000;
const PERIOD_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
/// Limits the time that it takes to find the oldest slot that is due.
const RUN_UP_TO_MAX: u32 = 1000;

/// The schedule of a [job](super): the times, called *slots*, at which it runs.
#[derive(Clone, Debug)]
pub struct Schedule {
    pub(super) text: ScheduleText,
    slots: Slots,
}

/// The stored form of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ScheduleText {
    EveryMs(u64),
    Cron { expression: String, zone: String },
}

#[derive(Clone, Debug)]
enum Slots {
    Every(u64),
    #[cfg(feature = "cron")]
    Cron(std::sync::Arc<croner::Cron>, jiff::tz::TimeZone),
}

/// The policy for the slots of a job that have passed while no process could start them, or during
/// a long run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Missed {
    /// Only the latest slot runs, however late.
    #[default]
    RunLatest,
    /// Only the latest slot runs, and only if it can start within this time, which is at least a second.
    SkipAfter(Duration),
    /// Up to this many of the latest slots run, the oldest first. The number is between 1 and 1,000.
    RunUpTo(u32),
}

impl Schedule {
    /// A slot at each multiple of `period` since 1970 in UTC. So an hourly job runs on the hour.
    ///
    /// # Errors
    ///
    /// [`BadOption`](crate::Reason::BadOption) unless the period is a whole number of milliseconds, from 1 ms to 366 days.
    pub fn every(period: Duration) -> Result<Self> {
        if period.is_zero()
            || period > PERIOD_MAX
            || !period.subsec_nanos().is_multiple_of(1_000_000)
        {
            return Err(bad_option(format!(
                "{period:?} cannot be the period of a job: give whole milliseconds, from 1 ms to 366 days"
            )));
        }
        let period = period.as_millis() as u64;
        Ok(Self { text: ScheduleText::EveryMs(period), slots: Slots::Every(period) })
    }

    /// The slots of a cron expression in a time zone, such as `"30 2 * * MON-FRI"` in `"Europe/Berlin"` or `"UTC"`.
    ///
    /// The expression has five fields, or six with the seconds first, or is a name such as `@daily`. If the clocks skip a
    /// fixed time of day, its slot is right after the gap. If they repeat it, only its first occurrence is a slot.
    ///
    /// Spellings of Kubernetes, Spring and Quartz keep their meaning: `0/8`, `22-2`, a year of `*`,
    /// `@every 90m`, and `CRON_TZ=`, which replaces `zone`. If day and weekday are both given, either
    /// one suffices; `+MON` demands both.
    ///
    /// # Errors
    ///
    /// [`BadOption`](crate::Reason::BadOption) if the expression does not parse or names no date that exists, or if the
    /// zone is unknown. Also if schedulers differ in what the expression means, as for `*/90`, or
    /// for numbered weekdays in six fields. The error then has the spelling of each meaning.
    #[cfg(feature = "cron")]
    pub fn cron(expression: &str, zone: &str) -> Result<Self> {
        use super::cron;

        let clean = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let typed = clean(expression).to_ascii_lowercase();
        let (own_zone, typed) = cron::split_zone(&typed);
        let zone = clean(own_zone.unwrap_or(zone));
        if let Some(period) = typed.strip_prefix("@every") {
            return Self::every(cron::parse_period(period).map_err(bad_option)?);
        }
        Self::stored_cron(cron::normalize(typed).map_err(bad_option)?, &zone)
    }

    /// Accepts an ambiguous expression, with the meaning that it had when it was stored.
    #[cfg(feature = "cron")]
    fn stored_cron(expression: String, zone: &str) -> Result<Self> {
        let cron = super::cron::parse(&expression).map_err(|error| {
            bad_option(format!("{expression:?} is not a cron expression: {error}"))
        })?;
        // The rules are compiled in, so that identical replicas agree on them, also in an image without zone files.
        let rules = jiff::tz::TimeZoneDatabase::bundled().get(zone).ok();
        let Some((zone, rules)) = rules.and_then(|it| Some((it.iana_name()?.to_owned(), it)))
        else {
            return Err(bad_option(format!(
                "{zone:?} is not a time zone: give a name of the IANA database, such as \"Europe/Berlin\" or \"UTC\""
            )));
        };
        let schedule = Self {
            text: ScheduleText::Cron { expression, zone },
            slots: Slots::Cron(cron.into(), rules),
        };
        match schedule.after(0) {
            Some(_) => Ok(schedule),
            None => Err(bad_option(format!(
                "the schedule {schedule} has no slot: correct its day or month"
            ))),
        }
    }

    /// The first slot after `time`.
    ///
    /// ```
    /// # use std::time::{Duration, UNIX_EPOCH};
    /// let hour = Duration::from_secs(3600);
    /// let hourly = quorate::recipes::Schedule::every(hour)?;
    /// assert_eq!(hourly.next_after(UNIX_EPOCH + hour / 2), Some(UNIX_EPOCH + hour));
    /// # Ok::<(), quorate::Error>(())
    /// ```
    #[must_use]
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        self.after(to_millis(time)).map(from_millis)
    }

    pub(super) fn after(&self, time: u64) -> Option<u64> {
        match &self.slots {
            Slots::Every(period) => (time - time % period).checked_add(*period),
            #[cfg(feature = "cron")]
            Slots::Cron(cron, zone) => {
                in_zone(time, zone, |it| cron.find_next_occurrence(it, false).ok())
            }
        }
    }

    pub(super) fn at_or_before(&self, time: u64) -> Option<u64> {
        match &self.slots {
            Slots::Every(period) => Some(time - time % period),
            #[cfg(feature = "cron")]
            Slots::Cron(cron, zone) => {
                in_zone(time, zone, |it| cron.find_previous_occurrence(it, true).ok())
            }
        }
    }

    /// The number of slots from `first` to `last`. Those of a cron expression are counted up to
    /// 1,000.
    pub(super) fn count(&self, first: u64, last: u64) -> u64 {
        match &self.slots {
            Slots::Every(period) => (last - first) / period + 1,
            #[cfg(feature = "cron")]
            Slots::Cron(..) => {
                let slots = std::iter::successors(Some(first), |slot| self.after(*slot));
                slots.take_while(|slot| *slot <= last).take(1000).count() as u64
            }
        }
    }

    /// The slot that should start at the time `now`, if all slots up to `done` have started or were skipped.
    pub(super) fn due(&self, done: u64, now: u64, missed: Missed) -> Option<u64> {
        let first = self.after(done).filter(|first| *first <= now)?;
        let (kept, late_max) = match missed {
            Missed::RunLatest => (1, Duration::MAX),
            Missed::SkipAfter(late_max) => (1, late_max),
            Missed::RunUpTo(kept) => (kept as usize, Duration::MAX),
        };
        // Search backwards, so that the time does not depend on how many slots were missed.
        let latest = std::iter::successors(self.at_or_before(now), |it| {
            self.at_or_before(it.checked_sub(1)?)
        });
        let slot = latest.take(kept).take_while(|it| *it >= first).last().unwrap_or(first);
        (Duration::from_millis(now.saturating_sub(slot)) <= late_max).then_some(slot)
    }
}

/// Runs a search from `time`, rounded down to a second as the slots of a cron expression are.
#[cfg(feature = "cron")]
fn in_zone(
    time: u64,
    zone: &jiff::tz::TimeZone,
    search: impl Fn(&jiff::ZonedDateTime) -> Option<jiff::ZonedDateTime>,
) -> Option<u64> {
    let from =
        jiff::Timestamp::from_second((time / 1000) as i64).ok()?.to_zoned_datetime(zone.clone());
    search(&from)?.timestamp().as_millisecond().try_into().ok()
}

impl ScheduleText {
    pub(super) fn parse(&self) -> Result<Schedule> {
        match self {
            Self::EveryMs(period) => Schedule::every(Duration::from_millis(*period)),
            #[cfg(feature = "cron")]
            Self::Cron { expression, zone } => Schedule::stored_cron(expression.clone(), zone),
            #[cfg(not(feature = "cron"))]
            Self::Cron { .. } => {
                Err(bad_option(format!("the schedule {self} needs the feature `cron`")))
            }
        }
    }
}

impl Missed {
    pub(super) fn check_bounds(self) -> Result<()> {
        let advice = match self {
            Self::SkipAfter(time) if time < Duration::from_secs(1) => {
                "at least 1 s, or slots would be skipped by chance"
            }
            Self::RunUpTo(count) if !(1..=RUN_UP_TO_MAX).contains(&count) => "1 to 1,000 slots",
            _ => return Ok(()),
        };
        Err(bad_option(format!("Missed::{self:?} is out of range: give {advice}")))
    }
}

pub(in crate::recipes) fn to_millis(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    since.as_millis().min(MILLIS_MAX.into()) as u64
}

pub(super) fn from_millis(time: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(time.min(MILLIS_MAX))
}

impl fmt::Display for ScheduleText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EveryMs(period) => write!(f, "every {:?}", Duration::from_millis(*period)),
            Self::Cron { expression, zone } => write!(f, "{expression} ({zone})"),
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_in_both_directions_find_the_same_slots_when_the_clocks_change() {
        let changes = [
            ("Europe/Berlin", "2027-03-28T01:00Z"),
            ("Europe/Berlin", "2027-10-31T01:00Z"),
            ("Australia/Lord_Howe", "2027-04-03T15:00Z"),
            ("Australia/Lord_Howe", "2027-10-02T15:30Z"),
            ("America/Nuuk", "2027-03-28T01:00Z"),
        ];
        for (zone, change) in changes {
            let change = change.parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64;
            for expression in
                ["30 2 * * *", "15,45 1-3 * * *", "*/20 * * * *", "30 23 * * *", "0 3 * * *"]
            {
                let schedule = Schedule::cron(expression, zone).unwrap();
                let first = schedule.after(change - 48 * 3_600_000);
                let slots: Vec<_> =
                    std::iter::successors(first, |it| schedule.after(*it)).take(200).collect();
                let times = (change - 7_200_000..change + 7_200_000).step_by(300_000);
                for now in times.flat_map(|it| [it - 1, it, it + 1, it + 1000]) {
                    let passed = slots.partition_point(|it| *it <= now);
                    let found = (schedule.at_or_before(now), schedule.after(now));
                    assert_eq!(
                        found,
                        (Some(slots[passed - 1]), Some(slots[passed])),
                        "{schedule} at {now}"
                    );
                }
            }
        }
    }
}
