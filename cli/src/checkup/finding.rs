//! One reason why a service is not healthy.

#[derive(Debug)]
pub(crate) struct Finding {
    /// Whether work does not run, writes fail, or data may be wrong. A critical alert means the
    /// same.
    pub(crate) is_urgent: bool,
    pub(crate) text: String,
}
