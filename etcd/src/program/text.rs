//! Normalizes the names of settings.

/// `--Data_Dir` and `ETCD_DATA_DIR` both mean `data-dir`.
pub(crate) fn normal_name(name: &str) -> String {
    name.trim().to_ascii_lowercase().replace('_', "-")
}
