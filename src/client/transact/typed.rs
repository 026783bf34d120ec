//! The reads and writes of a typed [`Map`] inside the closure of a transaction.

use super::Transaction;
use crate::client::Map;
use crate::client::value::wrong_type;
use crate::error::{Reason, Result};
use crate::types::KeyRange;
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

impl<T: Serialize + DeserializeOwned> Map<T> {
    /// Like [`get`](Self::get), as part of a [transaction](crate::Client::transact).
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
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
        tx.typed_reads.extend(found.iter().map(|kv| (kv.key.clone(), kv.value.clone())));
        found.map(|kv| self.decode_entry(&kv)).transpose()
    }

    /// Like [`entries`](Self::entries), as part of a transaction.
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
        tx.typed_reads.extend(entries.iter().map(|kv| (kv.key.clone(), kv.value.clone())));
        let named = entries.iter().map(|kv| {
            let name = String::from_utf8(kv.key[prefix.len()..].to_vec())
                .map_err(|error| wrong_type(&kv.key, &error))?;
            Ok((name, self.decode_entry(kv)?))
        });
        named.collect()
    }

    /// Like [`put`](Self::put), as part of a transaction. If the closure has read the key through a
    /// map, the fields that `T` does not know are kept.
    ///
    /// # Errors
    ///
    /// [`WrongType`](Reason::WrongType) as for `put`, and `BadOption` as for [`get_in`](Self::get_in).
    pub fn put_in(&self, tx: &mut Transaction, key: &str, value: &T) -> Result<()> {
        let key = Bytes::from(self.key_in(tx, key)?);
        let stored = match tx.writes.get(&key) {
            Some(written) => written.map(|kv| kv.value),
            None => tx.typed_reads.get(&key).cloned(),
        };
        tx.put(&key, self.encode_change(&key, value, &stored.unwrap_or_default())?);
        Ok(())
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
        let namespace = tx.sender.namespace().key(Bytes::new());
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
