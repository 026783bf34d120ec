//! Reads [`NodeOptions`] from environment variables, and notices names that look like misspelled
//! options. One for security fails the start. Any other gets a warning, and one for the data
//! directory is also noted as a [slip](super::slips).
//!
//! An unknown name must not be an error, because other variables have the same prefix. For a service named `quorate`,
//! Kubernetes sets `QUORATE_PORT`, `QUORATE_SERVICE_HOST` and more in every pod, and quorate's command-line tool reads
//! `QUORATE_ENDPOINTS` and `QUORATE_TIMEOUT`.

use super::check::OF_TLS;
use super::values::{OptionValue, trim};
use super::{Naming, NodeOptions, bad_option, fields};
use crate::error::Result;
use crate::util::vec_map::VecMap;
use std::ffi::{OsStr, OsString};

/// The prefix of the variables that [`NodeOptions::from_env`] reads.
pub(super) const PREFIX: &str = "QUORATE_";
/// Words that users add to the name of an option by mistake, as in `QUORATE_TLS_CERT_FILE` or `QUORATE_HEARTBEAT_MS`.
/// `near_miss` ignores them when it looks for the intended option.
const ADDED_WORDS: [&str; 10] =
    ["TLS", "FILE", "PATH", "ADDR", "ADDRESS", "URL", "URLS", "MS", "BYTES", "INTERVAL"];
/// Names that other programs have for an option.
const OTHER_NAMES: [(&str, &str); 6] = [
    ("data", "data_dir"), // also `DATA_PATH`
    ("data_directory", "data_dir"),
    ("dir", "data_dir"),
    ("directory", "data_dir"),
    ("require_authentication", "require_auth"),
    ("secret_key", "secret"),
];
/// The options for security, besides those of TLS.
const OF_SECURITY: [&str; 5] =
    ["anchor_key", "anchor_key_file", "plaintext", "policy_file", "require_auth"];

impl NodeOptions {
    /// Reads the variables of this process that begin with `QUORATE_`, such as `QUORATE_DATA_DIR`.
    ///
    /// An empty variable counts as unset, but an empty secret fails a start that has neither certificates nor
    /// `plaintext`. An unknown name is not an error, because Kubernetes and quorate's command-line tool use
    /// variables with the same prefix. If an unknown name looks like a misspelled option, a
    /// warning is logged with `tracing`, so install the subscriber first. If that option concerns
    /// security and is not set, the name is an error.
    ///
    /// # Errors
    ///
    /// [`Reason::BadOption`](crate::Reason::BadOption) if a value is not valid or has quotes
    /// around it, or two options exclude each other. The text names the variable, and what is
    /// accepted.
    ///
    /// ```no_run
    /// # async fn f() -> quorate::Result<()> {
    /// let node = quorate::NodeOptions::from_env()?.start().await?;
    /// node.ready().await?;
    /// # Ok(()) }
    /// ```
    pub fn from_env() -> Result<Self> {
        Self::from_vars(PREFIX, std::env::vars_os())
    }

    /// Reads options like [`from_env`](Self::from_env), but from those name-value pairs in `variables` whose names
    /// begin with `prefix`. The prefix's trailing underscore is optional. If a name occurs twice, the later value is
    /// used.
    ///
    /// # Errors
    ///
    /// As for [`from_env`](Self::from_env).
    ///
    /// ```
    /// use quorate::NodeOptions;
    ///
    /// let file = "JOBS_DATA_DIR=data\r\nJOBS_FORM=a:7401, b:7401, c:7401\r\n";
    /// let options = NodeOptions::from_vars("JOBS_", file.lines().filter_map(|line| line.split_once('=')))?;
    /// assert_eq!(options.form, ["a:7401", "b:7401", "c:7401"]);
    ///
    /// let error = NodeOptions::from_vars("JOBS_", [("JOBS_HEARTBEAT", "200")]).unwrap_err();
    /// assert!(error.to_string().starts_with(r#"JOBS_HEARTBEAT is "200", which is ambiguous"#));
    /// # Ok::<(), quorate::Error>(())
    /// ```
    pub fn from_vars<N: AsRef<OsStr>, V: AsRef<OsStr>>(
        prefix: &str,
        variables: impl IntoIterator<Item = (N, V)>,
    ) -> Result<Self> {
        let owned = |(name, value): (N, V)| (name.as_ref().to_owned(), value.as_ref().to_owned());
        read(prefix, variables.into_iter().map(owned).collect())
    }
}

fn read(prefix: &str, variables: Vec<(OsString, OsString)>) -> Result<NodeOptions> {
    let prefix = match trim(prefix) {
        prefix if prefix.is_empty() || prefix.ends_with('_') => prefix.to_owned(),
        prefix => format!("{prefix}_"),
    };
    let named = |(name, value): (OsString, _)| (clean_name(&name.to_string_lossy()), value);
    let mut variables: VecMap<String, OsString> = variables.into_iter().map(named).collect();
    let mut options = NodeOptions { naming: Naming(Some(prefix)), ..NodeOptions::default() };
    let take = |field: &&'static str| Some((*field, variables.remove(&options.naming.of(field))?));
    let known: Vec<_> = fields::KNOWN.iter().filter_map(take).collect();
    // Warn first, because a misspelled name may be the cause of an error below.
    let mut unsafe_miss = None;
    for (name, value) in variables.iter() {
        let Some(field) = near_miss(name, &options.naming) else { continue };
        let meant = options.naming.of(field);
        // The right variable may be composed of this one, or stand beside it.
        let is_meant_set = known.iter().any(|(set, value)| {
            letters(set) == letters(field) && !trim(&value.to_string_lossy()).is_empty()
        });
        // Without a prefix, the variable may be that of another program.
        let is_lost = !is_meant_set && !value.is_empty() && !options.naming.of("").is_empty();
        if is_lost && field == "data_dir" {
            options.slips.data_dir = Some(format!("the variable {name} is not an option"));
        }
        if is_lost && (OF_TLS.contains(&field) || OF_SECURITY.contains(&field)) {
            unsafe_miss = Some(format!(
                "the variable {name} is not an option, and would leave the group less protected \
                 than it seems: write {meant}, or unset it"
            ));
        } else {
            tracing::warn!(
                "the variable {name} is not an option, and is ignored: the option is {meant}"
            );
        }
    }
    if let Some(refusal) = unsafe_miss {
        return Err(bad_option(refusal));
    }
    for (field, value) in known {
        let not_text = |value: OsString| {
            let name = options.naming.of(field);
            let value = if fields::HIDDEN.contains(&field) { "hidden".into() } else { value };
            bad_option(format!("{name} is {value:?}, which is not text: write it in UTF-8"))
        };
        let value = OptionValue::Text(value.into_string().map_err(not_text)?);
        fields::set(&mut options, field, &value)?;
    }
    options.slips.group_name.clone_from(&options.group_name);
    options.check()?;
    Ok(options)
}

/// Removes white space, a byte order mark and a leading `export ` from a name. A file of variables
/// can have all three, and its option would otherwise be ignored as an unknown name.
pub(super) fn clean_name(name: &str) -> String {
    let name = trim(name);
    trim(name.trim_prefix("export ")).to_owned()
}

/// Returns the option that `name` was probably meant to be. The comparison ignores letter case,
/// underscores and [`ADDED_WORDS`]. It allows one typing error, or two if the option's name has at
/// least eight characters.
fn near_miss(name: &str, naming: &Naming) -> Option<&'static str> {
    // Do not warn about a line that is commented out in a `.env` file.
    if name.starts_with('#') {
        return None;
    }
    let typed = letters(name);
    let is_meant = |(other, _): &(&str, _)| letters(&naming.of(other)) == typed;
    if let Some((_, field)) = OTHER_NAMES.into_iter().find(is_meant) {
        return Some(field);
    }
    let near = fields::NAMES.iter().filter_map(|field| {
        let (variable, allowed) = (naming.of(field), if field.len() < 8 { 1 } else { 2 });
        let meant = letters(&variable);
        // Each variable of the process comes here, so skip the slow comparison where possible.
        if typed.len().abs_diff(meant.len()) > allowed {
            return None;
        }
        let errors = strsim::osa_distance(&typed, &meant);
        // `SECRET_PATH` is as near to `secret` as to `secret_file`, but has a file's name.
        let names_file = |name: &str| name.ends_with("FILE") || name.ends_with("PATH");
        let differs_in_kind = names_file(&name.to_ascii_uppercase()) != names_file(&variable);
        (errors <= allowed).then_some((errors, differs_in_kind, *field))
    });
    near.min().map(|(_, _, field)| field)
}

fn letters(name: &str) -> String {
    let name = name.to_ascii_uppercase();
    name.split(['_', '-', '.']).filter(|word| !ADDED_WORDS.contains(word)).collect()
}
