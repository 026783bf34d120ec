//! The table of all options: the name of each field of [`NodeOptions`], and how its value is read and written.

use super::values::{self, OptionValue};
use super::{Naming, NodeOptions, bad_option, removed};
use crate::error::Result;

/// The options whose values no message may quote.
pub(super) const HIDDEN: [&str; 3] = ["anchor", "anchor_key", "secret"];

/// Defines `NAMES`, `set` and `get` from a table. Each row has the form `field: reader, writer;`, where `reader` and
/// `writer` are the functions in `values` that parse and format the field's value. The list
/// at the end names the functions in `removed`.
macro_rules! fields {
    ($($field:ident: $read:ident, $write:ident;)* [$($removed:ident),*]) => {
        /// The names of all options.
        pub(super) const NAMES: &[&str] = &[$(stringify!($field)),*];
        /// The names that a reader looks for: also those of removed options.
        pub(super) const KNOWN: &[&str] = &[$(stringify!($field),)* $(stringify!($removed)),*];

        /// Sets an option. A blank value, or a name that is not in [`KNOWN`], changes no option.
        pub(super) fn set(options: &mut NodeOptions, field: &str, value: &OptionValue) -> Result<()> {
            let name = options.naming.of(field);
            let refuse = |why: String| bad_option(format!("{name} {why}"));
            value.check_loaded().map_err(refuse)?;
            if let Some(why) = two_meanings(&options.naming, field, value) {
                return Err(refuse(value.is_ambiguous(&why)));
            }
            match field {
                // A file's `null` arrives as an empty list, and means "not set" on purpose.
                _ if value.is_blank() && matches!(value, OptionValue::List(_)) => {}
                _ if value.is_blank() => options.note_empty(field),
                $(stringify!($field) => options.$field = values::$read(value).map_err(refuse)?.into(),)*
                $(stringify!($removed) => removed::$removed(value).map_err(refuse)?,)*
                _ => {}
            }
            Ok(())
        }

        /// The value of an option, if it is set.
        pub(super) fn get(options: &NodeOptions, field: &str) -> Option<OptionValue> {
            // This pattern has no `..`, so adding a field without a row in the table causes a compile error.
            let NodeOptions { $($field,)* naming: _, slips: _, #[cfg(feature = "node")] code: _, policy: _ } = options;
            match field {
                $(stringify!($field) => values::$write($field.to_owned()),)*
                _ => None,
            }
        }
    };
}

fields! {
    data_dir: path, write_path;
    log_dir: path, write_path;
    listen: address, write_text;
    advertise: address, write_text;
    solo: switch, write_flag;
    form: addresses, write_list;
    join: addresses, write_list;
    peers: addresses, write_list;
    expect: count, write_count;
    voters: count, write_count;
    learners: count, write_count;
    zone: text, write_text;
    host_id: text, write_text;
    durable_folder: switch, write_flag;
    accept_data_loss: switch, write_flag;
    leave_within: duration, write_duration;
    anchor: hidden, write_hidden;
    anchor_key: hidden, write_hidden;
    anchor_key_file: path, write_path;
    permit: duration, write_duration;
    group_name: text, write_text;
    display_name: text, write_text;
    client_addresses: urls, write_list;
    plaintext: switch, write_flag;
    secret: hidden, write_hidden;
    secret_file: path, write_path;
    cacert: path, write_path;
    cert: path, write_path;
    key: path, write_path;
    member_names: names, write_list;
    anonymous_clients: switch, write_flag;
    tls_optional: switch, write_flag;
    policy_file: path, write_path;
    require_auth: switch, write_flag;
    heartbeat: duration, write_duration;
    patience: duration, write_duration;
    slow_request: duration, write_duration;
    quota: size, write_count;
    map_size: size, write_count;
    snapshot_every: count, write_count;
    snapshot_rate: rate, write_count;
    max_client_connections: count, write_count;
    keep_history: duration, write_finite_duration;
    keep_revisions: count, write_count;
    keep_all_history: switch, write_flag;
    hold_format_level: switch, write_flag;
    time_to_live: duration, write_duration;
    stop_within: duration, write_duration;
    new_group: text, write_text;
    [detect_exits, refound_after, revisions_from_clock, strict_identities]
}

/// If `value` could mean both "zero" and "unlimited" for this option, returns advice on how to write each meaning.
fn two_meanings(naming: &Naming, field: &str, value: &OptionValue) -> Option<String> {
    match (field, value.text().to_ascii_lowercase().as_str()) {
        ("keep_history", "off" | "never") => Some(format!(
            "instead, set {} to true to keep all history, or {} to 1 to keep the least",
            naming.of("keep_all_history"),
            naming.of("keep_revisions")
        )),
        ("patience", "off") => Some(
            "write 0s for a start that does not wait, or never for one that never gives up".into(),
        ),
        _ => None,
    }
}
