//! Reads the ids of leases and members in each form in which quorate, its keys or etcdctl print them.
//!
//! | form | printed by |
//! |---|---|
//! | decimal | `quorate`, and the JSON of etcdctl, in which a lease id is signed |
//! | 16 hexadecimal digits | keys of locks, elections and services, followed by `-<number>`; etcdctl for a lease |
//! | hexadecimal without zeros in front | etcdctl for a member, and in the key of its own locks |
//!
//! Invariant: digits that can be read in both ways never name a wrong lease or member. That one reading exists is not
//! enough for this, because a script may repeat a command for an id that has just ceased to exist.

use crate::escape;
use crate::failure::{Exit, Failure};
use quorate::{Client, LeaseId, NodeId};
use std::ops::Range;

/// The number of digits of a lease id in a key, and in the text of etcdctl.
const PADDED_DIGITS: usize = 16;
/// Digits that are a member id only in hexadecimal. Members that join have ids from 1024 on, which is 0x400, and the
/// founders count up from 1.
const ONLY_HEXADECIMAL: Range<u64> = 400..1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TypedNumber {
    Certain(u64),
    Either { decimal: u64, hexadecimal: u64 },
}

impl TypedNumber {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = trim(text).to_ascii_lowercase();
        if let Some(digits) = text.strip_prefix("0x") {
            return hexadecimal(digits).map(Self::Certain);
        }
        let is_padded = text.len() == PADDED_DIGITS && text.starts_with('0');
        let decimal = text.parse::<u64>().ok().filter(|_| !is_padded);
        match (decimal, hexadecimal(&text)) {
            (Some(decimal), Some(hexadecimal)) if decimal != hexadecimal => {
                Some(Self::Either { decimal, hexadecimal })
            }
            (decimal, hexadecimal) => decimal.or(hexadecimal).map(Self::Certain),
        }
    }

    pub(crate) fn member(self, is_member: impl Fn(NodeId) -> bool) -> Result<NodeId, Failure> {
        let (decimal, hexadecimal) = match self {
            Self::Certain(id) => return Ok(id.into()),
            Self::Either { decimal, hexadecimal } => (decimal, hexadecimal),
        };
        match (is_member(decimal.into()), is_member(hexadecimal.into())) {
            (false, _) if ONLY_HEXADECIMAL.contains(&decimal) => Ok(hexadecimal.into()),
            (_, false) => Ok(decimal.into()),
            // If the decimal reading is no member, it can still be one that was removed.
            (_, true) => Err(ambiguous("member", decimal, hexadecimal)),
        }
    }

    fn negated(self) -> Self {
        match self {
            Self::Certain(id) => Self::Certain(id.wrapping_neg()),
            Self::Either { decimal, hexadecimal } => Self::Either {
                decimal: decimal.wrapping_neg(),
                hexadecimal: hexadecimal.wrapping_neg(),
            },
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TypedLease {
    Number(TypedNumber),
    /// A key that ends like that of a lock of etcdctl. Any other key can end like that too, so its lease has to agree.
    Key {
        key: String,
        id: u64,
    },
}

impl TypedLease {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = trim(text);
        let last = text.rsplit('/').next().unwrap_or(text);
        let in_key = last
            .split_once('-')
            .filter(|(id, number)| id.len() == PADDED_DIGITS && hexadecimal(number).is_some());
        let lease = match in_key {
            Some((id, _)) => hexadecimal(id).map(|id| Self::Number(TypedNumber::Certain(id))),
            None if last != text => hexadecimal(last).map(|id| Self::Key { key: text.into(), id }),
            None => Self::number(text).map(Self::Number),
        };
        lease.ok_or_else(|| {
            "write the id in decimal or hexadecimal digits, or the key of a lock or election".into()
        })
    }

    fn number(text: &str) -> Option<TypedNumber> {
        let number = match text.strip_prefix('-') {
            // etcdctl counts the sign among the 16 characters.
            Some(digits) if text.len() == PADDED_DIGITS && digits.starts_with('0') => {
                TypedNumber::Certain(hexadecimal(digits)?).negated()
            }
            Some(digits) => TypedNumber::parse(digits)?.negated(),
            None => TypedNumber::parse(text)?,
        };
        Some(match number {
            // A short number is read as decimal. Ids that the group chooses count up from 1, so both readings often exist.
            TypedNumber::Either { decimal, .. } if text.len() < PADDED_DIGITS => {
                TypedNumber::Certain(decimal)
            }
            number => number,
        })
    }

    pub(crate) async fn resolve(&self, client: &Client) -> Result<LeaseId, Failure> {
        let find = |id: u64| client.lease_time_to_live(id.into()).without_keys();
        match *self {
            Self::Number(TypedNumber::Certain(id)) => Ok(id.into()),
            Self::Number(TypedNumber::Either { decimal, hexadecimal }) => {
                match (find(decimal).await?, find(hexadecimal).await?) {
                    (Some(_), Some(_)) => Err(ambiguous("lease", decimal, hexadecimal)),
                    (None, Some(lease)) => Ok(lease.id),
                    (_, None) => Ok(decimal.into()),
                }
            }
            Self::Key { ref key, id } => {
                let lease = client.get(key).await?.and_then(|entry| entry.lease);
                lease.filter(|lease| lease.get() == id).ok_or_else(|| {
                    let key = escape::bytes(key.as_bytes());
                    let text =
                        format!("there is no key \"{key}\" that ends with the id of its lease");
                    Failure::new(Exit::NotFound, text).hint("`quorate leases` shows the ids")
                })
            }
        }
    }
}

/// Also removes the comma that follows an id in a table of etcdctl, and the quotes of JSON.
fn trim(text: &str) -> &str {
    text.trim().trim_end_matches(',').trim_matches('"')
}

fn hexadecimal(digits: &str) -> Option<u64> {
    let has_only_digits = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    u64::from_str_radix(digits, 16).ok().filter(|_| has_only_digits)
}

fn ambiguous(what: &str, decimal: u64, hexadecimal: u64) -> Failure {
    Failure::usage(format!(
        "the id is ambiguous: write {decimal:#x} for {what} {decimal}, or {hexadecimal:#x} for {what} {hexadecimal}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_printed_form_of_a_lease_id_has_one_reading() {
        let id = 0x7e12_729f_aeb2_49f3;
        for (text, id) in [
            ("9084449458382522867", 9_084_449_458_382_522_867),
            ("7e12729faeb249f3", id),
            (" \"0X7E12729FAEB249F3\",\r", id),
            ("7e12729faeb249f3-1a", id),
            ("a-b/quorate/lock/my-job/7e12729faeb249f3-0", id),
            ("4000000000000010-0", 0x4000_0000_0000_0010),
            ("0000000000000010", 16),
            ("10", 10),
            ("-10", 10_u64.wrapping_neg()),
            ("-000000000000010", 16_u64.wrapping_neg()),
        ] {
            let expected = TypedLease::Number(TypedNumber::Certain(id));
            assert_eq!(TypedLease::parse(text), Ok(expected), "{text}");
        }
        for text in ["", "-", "0x", "0x+1", "job", "10-0", "quorate/lock/job/", "17e12729faeb249f3"]
        {
            assert!(TypedLease::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn digits_with_two_readings_never_name_a_wrong_member() {
        let find = |text: &str, members: &[u64]| {
            let found = TypedNumber::parse(text).unwrap().member(|id| members.contains(&id.get()));
            found.map(NodeId::get).map_err(|failure| failure.to_string())
        };
        for text in ["1034", "40a", "40A", "0x40a", "000000000000040a"] {
            assert_eq!(find(text, &[1, 1034]), Ok(1034), "{text}");
        }
        assert_eq!(find("400", &[1, 1024]), Ok(1024));
        assert_eq!(find("400", &[1]), Ok(1024), "the removal is repeated");
        assert_eq!(find("1024", &[1]), Ok(1024), "the removal is repeated");
        for members in [&[1024, 0x1024][..], &[0x1024]] {
            let refusal = find("1024", members).unwrap_err();
            assert!(refusal.ends_with("0x400 for member 1024, or 0x1024 for member 4132"));
        }
    }
}
