//! [`WorkError`]: holds any error of the application without losing its type.
//!
//! A `Box<dyn Error>` is not enough. `anyhow` converts its error into a box of a private type, in which no downcast
//! finds the application's error. So an `anyhow::Error` is recognized before that conversion, and is kept as it is.

use std::any::Any;
use std::fmt;

pub(crate) type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// A type-erased error of the application's [work](crate::Work). It is the error type of work that names none, so `?`
/// converts into it. Name it only in the bounds of [your own call](crate::Work::new) that takes work.
// It must not implement `std::error::Error`: its `From` would then overlap with `impl From<T> for T`.
pub struct WorkError(HeldError);

enum HeldError {
    Boxed(AnyError),
    Anyhow(anyhow::Error),
}

impl<E: Into<AnyError> + 'static> From<E> for WorkError {
    fn from(error: E) -> Self {
        let mut slot = Some(error);
        let as_anyhow = (&mut slot as &mut dyn Any).downcast_mut::<Option<anyhow::Error>>();
        match as_anyhow.and_then(Option::take) {
            Some(error) => Self(HeldError::Anyhow(error)),
            None => Self::boxed(slot.expect("only an error of anyhow is taken out").into()),
        }
    }
}

impl WorkError {
    pub(super) fn boxed(error: AnyError) -> Self {
        Self(HeldError::Boxed(error))
    }

    pub(super) fn as_error(&self) -> &(dyn std::error::Error + 'static) {
        match &self.0 {
            HeldError::Boxed(error) => &**error,
            HeldError::Anyhow(error) => &**error,
        }
    }

    pub(super) fn downcast_ref<E: std::error::Error + Send + Sync + 'static>(&self) -> Option<&E> {
        match &self.0 {
            HeldError::Boxed(error) => error.downcast_ref(),
            HeldError::Anyhow(error) => error.downcast_ref(),
        }
    }

    pub(super) fn downcast<E: std::error::Error + Send + Sync + 'static>(self) -> Result<E, Self> {
        match self.0 {
            HeldError::Boxed(error) => error.downcast().map(|own| *own).map_err(Self::boxed),
            HeldError::Anyhow(error) => error.downcast().map_err(Self::from),
        }
    }

    pub(super) fn into_anyhow(self) -> Result<anyhow::Error, Self> {
        match self.0 {
            HeldError::Anyhow(error) => Ok(error),
            HeldError::Boxed(_) => Err(self),
        }
    }
}

impl fmt::Debug for WorkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_error(), f)
    }
}

impl fmt::Display for WorkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.as_error(), f)
    }
}
