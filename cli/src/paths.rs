//! Flags that name a file, and may be empty.

use clap::builder::{OsStringValueParser, TypedValueParser};
use std::ffi::OsString;
use std::path::PathBuf;

pub(crate) fn given(path: &Option<PathBuf>) -> Option<PathBuf> {
    path.clone().filter(|it| !it.as_os_str().is_empty())
}

/// Parses a path that may be empty. White space around it is removed, unless a file has that name.
pub(crate) fn file() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(|text: OsString| {
        let path = PathBuf::from(text);
        let trimmed = path.to_str().filter(|_| !path.exists()).map(str::trim).map(PathBuf::from);
        trimmed.unwrap_or(path)
    })
}
