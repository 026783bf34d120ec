//! Counts lost sessions for the recorder of the `metrics` facade. Without the feature `metrics` it does nothing.

/// The counter of lost sessions. Each session registers it when it opens, so that the series exists before the first loss.
#[derive(Debug)]
pub(super) struct LossCounter {
    #[cfg(feature = "metrics")]
    handle: metrics::Counter,
}

impl LossCounter {
    pub(super) fn new() -> Self {
        Self {
            #[cfg(feature = "metrics")]
            handle: {
                const NAME: &str = "quorate_sessions_lost_total";
                metrics::describe_counter!(
                    NAME,
                    "Sessions that were not renewed in time, or whose lease the group has ended"
                );
                metrics::counter!(target: "quorate", NAME)
            },
        }
    }

    pub(super) fn increment(&self) {
        #[cfg(feature = "metrics")]
        self.handle.increment(1);
    }
}
