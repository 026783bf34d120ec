//! Reads a [`Status`](crate::Status) of version 0.1.0 from a format without field names.
//!
//! In such a format a status of 0.1.0 has 13 fields, a later one has 25, and nothing marks its end. So a deserializer cannot tell
//! whether the next bytes belong to the status or to the value around it. But one version has written the whole value, with all
//! statuses in it, so [`read_in_any_form`] tries one form after the other on all the bytes.
//!
//! Invariants
//! - A status of 0.1.0 is not mistaken for a later one: unless the form of 0.1.0 was tried and has failed, the field `version` has
//!   to look like a version.
//! - The 25 fields are final. A further field has to write nothing in these formats, or no later reader could find the end.

use crate::types::Revision;
use serde::de::{Deserialize, Deserializer, Error};
use std::cell::Cell;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// All fields, with a version that looks like one.
    Checked,
    /// Only the fields of 0.1.0.
    First,
    /// All fields, with any text as the version. The field is public, so a program may have changed it.
    Unchecked,
}

// serde passes no context to a `Deserialize`.
thread_local! {
    static FORM: Cell<Form> = const { Cell::new(Form::Checked) };
    /// How often a reader has come to the end of the fields of 0.1.0.
    static STATUSES: Cell<u64> = const { Cell::new(0) };
}

/// Calls `read`, which has to fail unless it uses up its input. If it fails and has met a status, tries the other forms.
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

/// Restores the form when it is dropped, also if a `Deserialize` of the application panics.
struct OuterForm(Form);

impl Drop for OuterForm {
    fn drop(&mut self) {
        FORM.set(self.0);
    }
}

/// Reads a field that 0.1.1 has added. In the form of 0.1.0 it reads no bytes.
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

/// This is the first of the later fields.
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
