//! The reads and writes of a typed [`Map`] inside the closure of a transaction.

use super::Transaction;
use super::write_set::BufferedExpiry;
use crate::client::value::wrong_type;
use crate::client::{Commit, Map};
use crate::error::{Reason, Result};
use crate::types::{Expiry, KeyRange, Revision};
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use std::time::Duration;

/// # Transactions and expiry
impl<T: Serialize + DeserializeOwned> Map<T> {
    /// Reads a value like [`get`](Self::get), as part of a [transaction](crate::Client::transact).
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let accounts = client.map::<u64>("accounts/");
    /// accounts.put("ann", &100).await?;
    /// client
    ///     .transact(async |tx| {
    ///         let ann = accounts.get_in(tx, "ann").await?.unwrap_or(0);
    ///         let bob = accounts.get_in(tx, "bob").await?.unwrap_or(0);
    ///         accounts.put_in(tx, "ann", &ann.checked_sub(30).ok_or("ann has too little")?)?;
    ///         accounts.put_in(tx, "bob", &(bob + 30))?;
    ///         Ok(())
    ///     })
    ///     .await?;
    /// assert_eq!(accounts.get("bob").await?, Some(30));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of `get`, and [`BadOption`](Reason::BadOption) if the map lies outside of the
    /// [namespace](crate::Client::namespace) of the transaction's client. The map must belong to the same group.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn get_in(&self, tx: &mut Transaction, key: &str) -> Result<Option<T>> {
        let found = tx.get(self.key_in(tx, key)?).await?;
        tx.typed_reads.extend(found.iter().map(|kv| (kv.key.clone(), kv.clone())));
        found.map(|kv| self.decode_entry(&kv)).transpose()
    }

    /// Reads all entries like [`entries`](Self::entries), as part of a transaction.
    ///
    /// # Errors
    ///
    /// As for [`get_in`](Self::get_in).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn entries_in(&self, tx: &mut Transaction) -> Result<Vec<(String, T)>> {
        let prefix = self.key_in(tx, "")?;
        let entries = tx.range(KeyRange::prefix(&prefix)).await?;
        tx.typed_reads.extend(entries.iter().map(|kv| (kv.key.clone(), kv.clone())));
        let named = entries.iter().map(|kv| {
            let name = String::from_utf8(kv.key[prefix.len()..].to_vec())
                .map_err(|error| wrong_type(&kv.key, &error))?;
            Ok((name, self.decode_entry(kv)?))
        });
        named.collect()
    }

    /// Writes a value as part of a transaction. If the closure has read the key through a map, this
    /// is an edit as by [`update`](Self::update), which keeps the expiry and the data that `T`
    /// does not know. Otherwise it replaces the entry, as [`put`](Self::put) does. It always writes.
    ///
    /// # Errors
    ///
    /// [`WrongType`](Reason::WrongType) as for `update`, and `BadOption` as for [`get_in`](Self::get_in).
    pub fn put_in(&self, tx: &mut Transaction, key: &str, value: &T) -> Result<()> {
        let key = self.key_in(tx, key)?;
        let edited = match tx.writes.put_of(&key) {
            Some(written) => written.map(|put| (&put.value[..], put.expiry)),
            None => tx.typed_reads.get(&key[..]).map(|kv| (&kv.value[..], BufferedExpiry::of(kv))),
        };
        let (stored, expiry) = edited.unzip();
        let expiry = expiry.map_or_else(|| BufferedExpiry::new(self.default_expiry(), None), Ok)?;
        let value = self.encode_over(value, stored)?;
        tx.writes.put(&key, value, expiry);
        Ok(())
    }

    /// Sets the expiry of a key like [`set_ttl`](Self::set_ttl), as part of a transaction. The
    /// value may be one that the closure has just put.
    ///
    /// # Errors
    ///
    /// Those of [`Transaction::set_ttl`], and `BadOption` as for [`get_in`](Self::get_in).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn set_ttl_in(
        &self,
        tx: &mut Transaction,
        key: &str,
        time: impl Into<Option<Duration>>,
    ) -> Result<bool> {
        tx.set_ttl(self.key_in(tx, key)?, time).await
    }

    /// Like [`set_ttl_in`](Self::set_ttl_in), and also takes a moment.
    ///
    /// # Errors
    ///
    /// Those of [`Transaction::set_expiry`], and `BadOption` as for [`get_in`](Self::get_in).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn set_expiry_in(
        &self,
        tx: &mut Transaction,
        key: &str,
        expiry: impl Into<Expiry>,
    ) -> Result<bool> {
        tx.set_expiry(self.key_in(tx, key)?, expiry).await
    }

    /// Lets a key expire `time` from now, or never if that is `None`. The value stays. Returns
    /// `false` if the key does not exist.
    ///
    /// # Errors
    ///
    /// Those of [`Put::ttl`](crate::client::Put::ttl), which has the guarantees.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the time may still be set.
    pub fn set_ttl(
        &self,
        key: &str,
        time: impl Into<Option<Duration>>,
    ) -> Commit<impl Future<Output = Result<(bool, Revision)>>> {
        self.set_expiry(key, time.into().map_or(Expiry::Never, Expiry::After))
    }

    /// Like [`set_ttl`](Self::set_ttl), and also takes a moment.
    ///
    /// # Errors
    ///
    /// Those of [`Put::expiry`](crate::client::Put::expiry).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the deadline may still be set.
    pub fn set_expiry(
        &self,
        key: &str,
        expiry: impl Into<Expiry>,
    ) -> Commit<impl Future<Output = Result<(bool, Revision)>>> {
        let key = self.key(key);
        let expiry = expiry.into();
        let set = async move |tx: &mut Transaction| tx.set_expiry(key, expiry).await;
        Commit::new(self.parts().0.transact(set).with_revision())
    }

    /// Deletes a key as part of a transaction.
    ///
    /// # Errors
    ///
    /// `BadOption` as for [`get_in`](Self::get_in).
    pub fn delete_in(&self, tx: &mut Transaction, key: &str) -> Result<()> {
        tx.delete(self.key_in(tx, key)?);
        Ok(())
    }

    /// The key as the transaction names it. The map and the transaction can have clients with different namespaces.
    fn key_in(&self, tx: &Transaction, key: &str) -> Result<Vec<u8>> {
        let (client, prefix, _) = self.parts();
        let prefix = client.sender().namespace().key(Bytes::copy_from_slice(prefix));
        let namespace = tx.sender().namespace().key(Bytes::new());
        let prefix = prefix.strip_prefix(&namespace[..]).ok_or_else(|| Reason::BadOption {
            detail: format!(
                "the map {:?} lies outside of the transaction's namespace {:?}: call `transact` on a client that sees the map",
                String::from_utf8_lossy(&prefix),
                String::from_utf8_lossy(&namespace),
            ),
        })?;
        Ok([prefix, key.as_bytes()].concat())
    }
}
