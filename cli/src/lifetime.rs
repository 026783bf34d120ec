//! The flags that say when a written key expires, and the refusal to guess that.

use crate::failure::{Exit, Failure, is_denial};
use crate::output::{moment, rounded};
use crate::typed;
use quorate::{Client, Expiry, Op, Reason};
use std::time::{Duration, SystemTime};

#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
#[group(id = "lifetime", multiple = false)]
pub(crate) struct Lifetime {
    /// Let the key expire after this time
    #[arg(long, value_name = "TIME", value_parser = typed::duration)]
    ttl: Option<Duration>,
    /// Let the key expire at this moment, such as 2030-01-31T18:00:00Z
    #[arg(long, value_name = "MOMENT", value_parser = typed::moment)]
    expires_at: Option<SystemTime>,
    /// Keep the deadline or the lease of the key, which has to exist
    #[arg(long, alias = "ignore-lease")]
    keep_ttl: bool,
    /// Let the key stay, also if it has a deadline or a lease now
    #[arg(long)]
    no_ttl: bool,
}

impl Lifetime {
    fn expiry(&self) -> Option<Expiry> {
        let new = self.ttl.map(Expiry::After).or(self.expires_at.map(Expiry::At));
        new.or(self.keep_ttl.then_some(Expiry::Keep)).or(self.no_ttl.then_some(Expiry::Never))
    }

    /// Fails if `key` expires, and no flag says what becomes of that.
    pub(crate) async fn check(&self, client: &Client, key: &[u8]) -> Result<(), Failure> {
        if self.expiry().is_some() {
            return Ok(());
        }
        let stored = match client.range(key).keys_only().await {
            Ok(mut page) => page.entries.pop(),
            // The write may be possible all the same, and then keeps the deadline.
            Err(error) if is_denial(&error) => None,
            Err(error) if matches!(error.reason(), Reason::AnchorAway { .. }) => None,
            Err(error) => return Err(error.into()),
        };
        let when = match stored.map(|entry| (entry.expires_at, entry.lease)) {
            Some((Some(deadline), _)) => format!("at {}", moment(deadline)),
            Some((None, Some(lease))) => format!("with lease {lease}"),
            Some((None, None)) | None => return Ok(()),
        };
        let text = format!("nothing was written, because the key expires {when}");
        Err(Failure::new(Exit::Refused, text).hint(
            "add --keep-ttl to keep that, --ttl or --expires-at to change it, or --no-ttl to remove it",
        ))
    }

    /// Without a flag, the put keeps a deadline that [`check`](Self::check) could not see.
    pub(crate) fn applied_to(&self, put: Op) -> Op {
        match self.expiry() {
            Some(expiry) => put.expiry(expiry),
            None => put.keep_deadline(),
        }
    }

    /// Adds the next step to the failure of the write.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        if self.keep_ttl && failure.is(Exit::NotFound) {
            return failure
                .hint("it may have expired: to create it, pass --ttl in place of --keep-ttl");
        }
        failure
    }

    /// The end of the line that reports the write.
    pub(crate) fn summary(&self) -> String {
        match self.expiry() {
            Some(Expiry::After(time)) => format!(", and expires in {}", rounded(time)),
            Some(Expiry::At(deadline)) => format!(", and expires at {}", moment(deadline)),
            _ => String::new(),
        }
    }
}
