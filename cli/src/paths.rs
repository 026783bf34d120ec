//! Flags that name a file, and may be empty.

use crate::typed;
use clap::builder::{OsStringValueParser, TypedValueParser};
use std::ffi::OsString;
use std::path::PathBuf;

pub(crate) fn given(path: &Option<PathBuf>) -> Option<PathBuf> {
    path.clone().filter(|it| !it.as_os_str().is_empty())
}

/// Parses a path that may be empty. Quotes and white space around it are removed, unless a file has them in its name.
pub(crate) fn file() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(|text: OsString| {
        let path = PathBuf::from(text);
        let trimmed = path.to_str().filter(|_| !path.exists()).map(typed::trim).map(PathBuf::from);
        trimmed.unwrap_or(path)
    })
}
