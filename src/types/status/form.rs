//! Deserializes a [`Status`](crate::admin::Status) that version 0.1.0 wrote in a format without field names, such as bincode.
//!
//! A status has 13 fields in 0.1.0 and 25 later, with no end marker. So a deserializer cannot tell whether the next
//! bytes belong to the status or to the enclosing value. But all statuses in one value have the same *form* (set of
//! fields), because one version wrote them. So [`read_in_any_form`] tries each form in turn on the whole input.
//!
//! Invariants
//! - A status of 0.1.0 is not mistaken for a later status: the field `version` must look like a version number. This
//!   check is skipped only after reading the input in the form of 0.1.0 has failed too.
//! - The 25 fields are final. A new field must add no bytes in such formats, or readers could not find a status's end.

use crate::types::Revision;
use serde::de::{Deserialize, Deserializer, Error};
use std::cell::Cell;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// All fields. The field `version` must look like a version number, such as `0.1.1`.
    Checked,
    /// Only the fields of 0.1.0.
    First,
    /// All fields, with any text as the version. The field is public, so a program may have changed it.
    Unchecked,
}

// These are thread-local because serde offers no way to pass the form as an argument to a `Deserialize` impl.
thread_local! {
    static FORM: Cell<Form> = const { Cell::new(Form::Checked) };
    /// Counts the statuses whose first 13 fields this thread has read, to tell whether a failed read involved a status.
    static STATUSES: Cell<u64> = const { Cell::new(0) };
}

/// Calls `read`, which must fail on leftover input. If it fails after reaching a `Status`, retries in the other forms.
pub(crate) fn read_in_any_form<T, E>(read: impl Fn() -> Result<T, E>) -> Result<T, E> {
    let read_in = |form| {
        let _outer = OuterForm(FORM.replace(form));
        read()
    };
    let before = STATUSES.get();
    match read_in(Form::Checked) {
        Err(_) if STATUSES.get() != before => {
            read_in(Form::First).or_else(|_| read_in(Form::Unchecked))
        }
        read => read,
    }
}

/// A guard that restores the previous value of `FORM` on drop, even if a `Deserialize` impl of the application panics.
struct OuterForm(Form);

impl Drop for OuterForm {
    fn drop(&mut self) {
        FORM.set(self.0);
    }
}

/// Deserializes a field that 0.1.1 has added. In the form of 0.1.0, consumes no bytes and returns `default()`.
fn later_or<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
    default: fn() -> T,
) -> Result<T, D::Error> {
    let is_absent = FORM.get() == Form::First && !input.is_human_readable();
    if is_absent { Ok(default()) } else { T::deserialize(input) }
}

pub(super) fn later<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    input: D,
) -> Result<T, D::Error> {
    later_or(input, T::default)
}

/// Deserializes `format_level`. It is the first field that 0.1.0 lacks, so this also counts the status in `STATUSES`.
pub(super) fn format_level<'de, D: Deserializer<'de>>(input: D) -> Result<u16, D::Error> {
    STATUSES.set(STATUSES.get().wrapping_add(1));
    later_or(input, first_level)
}

pub(super) fn version<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    let is_checked = FORM.get() == Form::Checked && !input.is_human_readable();
    let version = later_or(input, first_version)?;
    let numbers = version.splitn(3, '.').filter(|it| it.starts_with(|c: char| c.is_ascii_digit()));
    if is_checked && numbers.count() != 3 {
        return Err(D::Error::custom(
            "the `Status` has no version of quorate: if 0.1.0 has written it, read it with `Codec::Bincode`",
        ));
    }
    Ok(version)
}

pub(super) fn compact_revision<'de, D: Deserializer<'de>>(input: D) -> Result<Revision, D::Error> {
    later_or(input, no_revision)
}

pub(super) fn first_version() -> String {
    "0.1.0".to_owned()
}

pub(super) fn no_revision() -> Revision {
    Revision::from(0)
}

/// The default for `format_level` when deserializing a status of version 0.1.0, which lacks the field.
pub(super) fn first_level() -> u16 {
    1
}
