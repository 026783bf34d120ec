//! Where the steps of a watch stream go that a member pushes before it answers the call.
//!
//! ```text
//! gateway ─▶ PushSink of the server ══ push frame ══▶ PushSink of the client ─▶ its task for watches
//! ```

use bytes::Bytes;
use std::fmt;
use std::sync::Arc;

/// Takes the pushed steps of one call, each an encoded [`WatchResponse`](super::WatchResponse). The sink itself is never
/// encoded: the client and the server each put their own into the request.
#[derive(Clone)]
pub(crate) struct PushSink(Arc<dyn Fn(Bytes) -> bool + Send + Sync>);

impl PushSink {
    pub(crate) fn new(push: impl Fn(Bytes) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(push))
    }

    /// Returns whether the sink has taken the step. Never waits.
    pub(crate) fn push(&self, step: Bytes) -> bool {
        self.0(step)
    }
}

impl fmt::Debug for PushSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PushSink")
    }
}

impl PartialEq for PushSink {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
