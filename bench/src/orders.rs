//! The keys and values that `puts` writes.

pub(crate) const PREFIX: &str = "order/";
pub(crate) const VALUE_BYTES: usize = 300;

pub(crate) fn key(index: i64) -> String {
    format!("{PREFIX}{index:06}")
}

/// Random bytes, because PostgreSQL compresses large values.
pub(crate) fn value() -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::fill(&mut value);
    value
}
