//! The methods that the guards of several recipes have in common.

/// Adds `held`, `is_held`, `lost`, `run` and `try_run` to a type whose field `key` is a
/// [`SessionKey`](super::session_key::SessionKey).
/// `$what` names the thing that the guard holds. With `release`, also adds that method.
/// `of` gives another way to the key.
macro_rules! guard_methods {
    ($what:literal) => {
        guard_methods!($what, of key);
    };
    ($what:literal, of $($key:tt)*) => {
        #[doc = concat!("A condition for your own transactions. It is false once ", $what, " can have passed on.")]
        pub fn held(&self) -> Compare {
            self.$($key)*.held()
        }

        #[doc = concat!("Whether ", $what, " is not [lost](Self::lost) now. This sends no request.")]
        #[must_use]
        pub fn is_held(&self) -> bool {
            self.$($key)*.is_held()
        }

        #[doc = concat!("Completes when this process no longer holds ", $what, ", for example because its session is lost.")]
        ///
        /// # Cancel safety
        ///
        /// May be dropped and called again.
        pub async fn lost(&self) {
            self.$($key)*.lost().await;
        }

        #[doc = concat!("Runs `work` until it ends or ", $what, " is [lost](Self::lost).")]
        ///
        /// # Errors
        ///
        /// `SessionLost` after the loss. `work` is then dropped at its current `await`. If it has begun, the error
        /// [says so](crate::Error::may_have_applied).
        ///
        /// # Cancel safety
        ///
        /// Dropping the future drops `work`.
        pub async fn run<F: Future>(&self, work: F) -> Result<F::Output> {
            self.$($key)*.run(work).await
        }

        /// Runs `work` like [`run`](Self::run), for work that can fail with [any
        /// error](crate::Work).
        ///
        /// # Errors
        ///
        /// The error of `work`, and those of `run`.
        ///
        /// # Cancel safety
        ///
        /// Dropping the future drops `work`.
        pub fn try_run<V, E: Into<crate::error::WorkError>>(
            &self,
            work: impl Future<Output = Result<V, E>>,
        ) -> crate::error::Work<
            impl Future<Output = Result<V>> + crate::error::DefaultsTo<crate::error::WorkError>,
            E,
        > {
            let running = async { self.$($key)*.run(work).await?.map_err(crate::error::Error::of_work) };
            crate::error::Work::new(running)
        }
    };
    ($what:literal, release) => {
        guard_methods!($what);

        #[doc = concat!("Releases ", $what, ", and waits for the group's confirmation. Dropping releases it in the background.")]
        ///
        /// # Errors
        ///
        /// `SessionLost` if it was lost already. After any other error the release continues in the background.
        ///
        /// # Cancel safety
        ///
        /// If the future is dropped, the release continues in the background.
        pub async fn release(self) -> Result<()> {
            self.key.release().await
        }
    };
}

pub(crate) use guard_methods;
