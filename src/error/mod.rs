//! The error types: [`Error`], which a failed API call returns, and `Fault`, a local failure that stops a node.
//!
//! A request can fail in two ways. If the request is invalid, for example because it names an unknown lease, every
//! member refuses it with the same [`Reason`]. That is a normal answer. If the disk of one member fails, or its data is
//! damaged, that is a `Fault` of this member alone, and stops it. The types keep the two apart: the state machine
//! returns `Result<Result<_, Reason>, Fault>`, and only the inner result is replicated.

mod auth;
mod fault;
mod reason;
mod retryable;
mod text;
mod work;
mod work_error;

pub use auth::{LoginRefusal, MissingRight, PolicyRefusal};
pub(crate) use fault::Fault;
pub use reason::{ErrorKind, Reason};
pub use work::{DefaultsTo, Work};
pub(crate) use work_error::AnyError;
pub use work_error::WorkError;

use std::fmt;
use std::sync::Arc;

/// A result with [`Error`] as the default error.
///
/// ```
/// fn port(text: &str) -> quorate::Result<u16, std::num::ParseIntError> {
///     text.parse()
/// }
/// assert_eq!(port("7401"), Ok(7401));
/// ```
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error of every call of this crate. Cheap to clone.
///
/// [`kind`](Self::kind), [`is_retryable`](Self::is_retryable) and [`may_have_applied`](Self::may_have_applied) tell
/// what to do next. [`reason`](Self::reason) has the details.
///
/// ```
/// # use quorate::{Error, ErrorKind};
/// fn advice(error: &Error) -> &'static str {
///     match error.kind() {
///         ErrorKind::Compacted => "read the range again, then watch from there",
///         ErrorKind::LeaseExpired => "open a new session",
///         _ if error.is_retryable() && !error.may_have_applied() => "call again",
///         _ if error.may_have_applied() => "read whether the write happened",
///         _ => "correct the call",
///     }
/// }
/// # let _ = advice;
/// ```
#[derive(Clone)]
pub struct Error(Arc<Inner>);

#[derive(Clone)]
struct Inner {
    reason: Reason,
    may_have_applied: bool,
    /// Whether the application's work has returned this error. It may have had any effect before, but `Display` does
    /// not say so: the text is the application's own, and may go to its users.
    is_of_work: bool,
    /// If set, `Display` shows this text instead of the standard message of `reason`.
    text: Option<String>,
    source: Option<Arc<WorkError>>,
}

impl Error {
    /// Creates the error of a call that has had no effect: `may_have_applied` returns false.
    #[cold]
    #[inline(never)]
    pub(crate) fn new(reason: Reason) -> Self {
        let inner =
            Inner { reason, may_have_applied: false, is_of_work: false, text: None, source: None };
        Self(Arc::new(inner))
    }

    /// Wraps the error that the application's [work](Work) has returned. [`Work::new`] has an example.
    ///
    /// An `Error` keeps its reason and its text. Any other error becomes the source of an `Error` with
    /// [`WorkFailed`](Reason::WorkFailed). In both cases [`may_have_applied`](Self::may_have_applied) is true, because
    /// the work may have had any effect before it failed.
    pub fn of_work(error: impl Into<WorkError>) -> Self {
        let mut error = Self::of_closure(error);
        Arc::make_mut(&mut error.0).is_of_work = true;
        error
    }

    /// Like [`of_work`](Self::of_work), for a closure that has no effects of its own, such as that of a transaction.
    pub(crate) fn of_closure(error: impl Into<WorkError>) -> Self {
        let error: WorkError = error.into();
        // The downcast of anyhow also looks below a context, and would drop that context.
        let own = if error.as_error().is::<Self>() { error.downcast() } else { Err(error) };
        own.unwrap_or_else(|other| {
            let mut failed = Self::new(Reason::WorkFailed);
            Arc::make_mut(&mut failed.0).source = Some(Arc::new(other));
            failed
        })
    }

    /// Finds an error of the type `E` in what the application's [work](Work) has returned, or among the causes of that.
    /// Returns `None` unless the reason is [`WorkFailed`](Reason::WorkFailed).
    ///
    /// ```
    /// # async fn f(app: quorate::App) {
    /// use std::num::ParseIntError;
    ///
    /// let parsed = app.with_lock("numbers", async |_| anyhow::Ok("seven".parse::<u8>()?)).await;
    /// assert!(parsed.unwrap_err().downcast_ref::<ParseIntError>().is_some());
    /// # }
    /// ```
    #[must_use]
    pub fn downcast_ref<E: std::error::Error + Send + Sync + 'static>(&self) -> Option<&E> {
        if self.0.reason != Reason::WorkFailed {
            return None;
        }
        let returned = self.0.source.as_ref()?;
        returned
            .downcast_ref()
            .or_else(|| causes(returned.as_error()).find_map(DynError::downcast_ref))
    }

    /// Takes out the error that the application's [work](Work) has returned, if it is an `E` or an `anyhow::Error` that
    /// holds one. With this conversion, `?` gives a caller its own error back:
    ///
    /// ```
    /// #[derive(Debug)]
    /// enum PayError {
    ///     OverTheLimit,
    ///     Store(quorate::Error),
    /// }
    /// # impl std::fmt::Display for PayError {
    /// #     fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result { write!(f, "{self:?}") }
    /// # }
    /// # impl std::error::Error for PayError {}
    ///
    /// impl From<quorate::Error> for PayError {
    ///     fn from(error: quorate::Error) -> Self {
    ///         error.downcast().unwrap_or_else(Self::Store)
    ///     }
    /// }
    /// # let error = quorate::Error::of_work(PayError::OverTheLimit);
    /// # assert!(matches!(error.into(), PayError::OverTheLimit));
    /// ```
    ///
    /// # Errors
    ///
    /// `self`, if it holds no such error or shares it with a clone. An `App` keeps a clone of the error that has stopped
    /// it, so use [`downcast_ref`](Self::downcast_ref) for that one.
    pub fn downcast<E: std::error::Error + Send + Sync + 'static>(self) -> Result<E> {
        self.take_work_error(WorkError::downcast)
    }

    /// Returns the `anyhow::Error` of the application's [work](Work) as it was, with its contexts and its backtrace. Any
    /// other error, and one that has a clone, is wrapped as by `?`.
    ///
    /// After a plain `?`, only the `chain` of the `anyhow::Error` has the work's error. After this call, its `is` and
    /// `downcast_ref` find it too.
    ///
    /// ```
    /// # async fn f(app: quorate::App) {
    /// let parsed = app.with_lock("numbers", async |_| anyhow::Ok("seven".parse::<u8>()?)).await;
    /// assert!(parsed.unwrap_err().into_anyhow().is::<std::num::ParseIntError>());
    /// # }
    /// ```
    pub fn into_anyhow(self) -> anyhow::Error {
        self.take_work_error(WorkError::into_anyhow).unwrap_or_else(anyhow::Error::new)
    }

    /// Gives the work's error to `take`, and puts it back if `take` refuses it.
    fn take_work_error<T>(mut self, take: fn(WorkError) -> Result<T, WorkError>) -> Result<T> {
        if self.0.reason != Reason::WorkFailed {
            return Err(self);
        }
        let source = &mut Arc::make_mut(&mut self.0).source;
        *source = match source.take().map(|shared| Arc::try_unwrap(shared).map(take)) {
            Some(Ok(Ok(taken))) => return Ok(taken),
            Some(Ok(Err(refused))) => Some(Arc::new(refused)),
            Some(Err(shared)) => Some(shared),
            None => None,
        };
        Err(self)
    }

    /// Marks the outcome of the failed write as unknown: `may_have_applied` then returns true.
    #[must_use]
    #[cold]
    pub(crate) fn unknown_outcome(mut self) -> Self {
        Arc::make_mut(&mut self.0).may_have_applied = true;
        self
    }

    /// Sets whether the write may have been applied.
    #[must_use]
    #[cold]
    pub(crate) fn unknown_outcome_if(mut self, is_unknown: bool) -> Self {
        Arc::make_mut(&mut self.0).may_have_applied = is_unknown;
        self
    }

    /// Makes `Display` show `text` instead of the reason's standard message. The text is not sent to other processes.
    #[must_use]
    #[cold]
    pub(crate) fn worded(mut self, text: String) -> Self {
        Arc::make_mut(&mut self.0).text = Some(text);
        self
    }

    /// Records the underlying cause, which `source()` returns and `Display` shows.
    #[must_use]
    pub(crate) fn because(
        mut self,
        source: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        Arc::make_mut(&mut self.0).source = Some(Arc::new(WorkError::boxed(Box::new(source))));
        self
    }

    /// The recorded cause, also if `source()` omits it.
    pub(crate) fn underlying(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source.as_deref().map(WorkError::as_error)
    }

    /// Replaces the reason of the error.
    #[must_use]
    #[cold]
    pub(crate) fn for_reason(mut self, reason: Reason) -> Self {
        Arc::make_mut(&mut self.0).reason = reason;
        self
    }

    /// The class of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.reason.kind()
    }

    /// The reason of the error, with details.
    #[must_use]
    pub fn reason(&self) -> &Reason {
        &self.0.reason
    }

    /// Whether the disk or the files of a member are the cause.
    pub(crate) fn is_disk_fault(&self) -> bool {
        matches!(
            self.reason(),
            Reason::DiskFailed { .. } | Reason::Corrupt { .. } | Reason::StateDiffers { .. }
        )
    }

    /// [`Reason::DiskFailed`] promises this beginning of its text, and has no field for it.
    pub(crate) fn is_disk_full(&self) -> bool {
        matches!(self.reason(), Reason::DiskFailed { detail } if detail.starts_with("disk full"))
    }

    pub(crate) fn is_removal(&self) -> bool {
        matches!(self.reason(), Reason::MemberRemoved { .. })
    }

    /// Whether the write may have been applied despite this error.
    ///
    /// If the answer to a write is lost, the client sends the write again, and the group applies it only once. So the
    /// outcome stays unknown only in these cases:
    ///
    /// - the deadline passed, or the client was shut down, before an answer came;
    /// - the member in the client's process failed or was removed during the write;
    /// - an answer was lost, the client has only one endpoint, and that endpoint then refused the retry with a
    ///   permanent error, for example because a certificate has expired;
    /// - an answer was lost, and the group had [forgotten](Reason::ClientForgotten) the client or had reached its limit
    ///   of clients;
    /// - the answer was lost and [not stored](Reason::AnswerNotKept) for a retry; in this case the write was applied;
    /// - the write was applied, but is [not saved](Reason::NotSaved);
    /// - the call was a membership change.
    ///
    /// For a call that runs the application's [work](Work) under a lock, a leadership or a session, such as
    /// `App::with_lock`, this tells whether the work may have begun. It is then true for every error, also for the
    /// work's own.
    #[must_use]
    pub fn may_have_applied(&self) -> bool {
        self.0.may_have_applied || self.0.is_of_work
    }
}

impl From<Reason> for Error {
    #[cold]
    fn from(reason: Reason) -> Self {
        Self::new(reason)
    }
}

/// Shows the text and the causes, because a `main` that returns an error prints this form.
/// `{:#?}` shows the fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !f.alternate() {
            return f.write_str(&with_causes(self));
        }
        f.debug_struct("Error")
            .field("reason", &self.0.reason)
            .field("may_have_applied", &self.may_have_applied())
            .field("text", &self.0.text)
            .field("source", &self.0.source)
            .finish()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message: &dyn fmt::Display = match (&self.0.text, &self.0.reason) {
            (Some(own), _) => own,
            (None, Reason::SessionLost) => &text::SESSION_LOST,
            (None, reason) => reason,
        };
        match (&self.0.reason, self.underlying().map(with_causes)) {
            (Reason::Closed, _) if self.0.text.is_some() => message.fmt(f)?,
            // Omit the message of these two reasons, because the source gives the real cause.
            (Reason::Closed | Reason::WorkFailed, Some(source)) => write!(f, "{source}")?,
            (_, Some(source)) if !message.to_string().contains(&source) => {
                write!(f, "{message}: {source}")?
            }
            _ => message.fmt(f)?,
        }
        if self.0.reason == Reason::SessionLost {
            f.write_str(text::AFTER_SESSION_LOST)?;
        }
        if self.0.may_have_applied && self.kind() != ErrorKind::NotSaved {
            f.write_str("; the write may have been applied")?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        // Unless `Closed` has a text of its own, its cause is the whole text of the error.
        self.underlying().filter(|_| self.0.reason != Reason::Closed || self.0.text.is_some())
    }
}

type DynError = dyn std::error::Error + 'static;

/// The error itself, its source, the source of that, and so on.
pub(crate) fn causes(error: &DynError) -> impl Iterator<Item = &DynError> {
    std::iter::successors(Some(error), |it| match it.downcast_ref::<Error>() {
        Some(own) => own.underlying(),
        // The `source()` of an `io::Error` skips the error that it wraps.
        None => match it.downcast_ref().and_then(std::io::Error::get_ref) {
            Some(wrapped) => Some(wrapped as &DynError),
            None => it.source(),
        },
    })
}

/// The text of an error, followed by each cause that the text does not contain already.
pub(crate) fn with_causes(error: &DynError) -> String {
    let join = |text: String, cause: String| match text.contains(&cause) {
        true => text,
        false => format!("{text}: {cause}"),
    };
    causes(error).map(ToString::to_string).reduce(join).unwrap_or_default()
}

/// Lets `?` work in a function that returns `io::Result`, as the `main` of many servers does.
impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

#[cfg(test)]
mod tests;
