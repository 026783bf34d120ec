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
    /// Let the key expire after this time, such as 30s or 14d
    #[arg(long, value_name = "TIME", value_parser = typed::time_to_live)]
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

    /// Like [`check`](Self::check), for a setting. Also fails where the write would, and for a moment
    /// that has passed, which would delete the setting with its history.
    pub(crate) async fn check_setting(&self, client: &Client, key: &str) -> Result<(), Failure> {
        if self.has_passed(client).await {
            return Err(Failure::usage("nothing was written, because that moment has passed")
                .hint("to return to the default now, use `quorate delete`"));
        }
        if self.keep_ttl && matches!(client.get(key).await, Ok(None)) {
            return Err(self.explain(quorate::Error::from(Reason::KeyNotFound).into()));
        }
        self.check(client, key.as_bytes()).await
    }

    async fn has_passed(&self, client: &Client) -> bool {
        let Some(deadline) = self.expires_at else { return false };
        client.group_time().await.is_ok_and(|now| now >= deadline)
    }

    /// Rewords the failure of a write whose key is missing.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        if self.keep_ttl && failure.is(Exit::NotFound) {
            return Failure::new(Exit::NotFound, "the key does not exist, and may have expired")
                .hint("to create it, pass --ttl in place of --keep-ttl");
        }
        failure
    }

    /// What the flag means for the key, if there is one.
    pub(crate) fn effect(&self) -> Option<String> {
        Some(match self.expiry()? {
            Expiry::After(time) => format!("expires in {}", rounded(time)),
            Expiry::At(deadline) => format!("expires at {}", moment(deadline)),
            Expiry::Keep => "expires as before, if at all".to_owned(),
            _ => "does not expire".to_owned(),
        })
    }

    /// The end of the line that reports a write.
    pub(crate) async fn summary(&self, client: &Client) -> String {
        if self.has_passed(client).await {
            return ", and deleted at once, because that moment has passed".to_owned();
        }
        let effect = self.effect().filter(|_| self.ttl.is_some() || self.expires_at.is_some());
        effect.map(|effect| format!(", and {effect}")).unwrap_or_default()
    }
}
