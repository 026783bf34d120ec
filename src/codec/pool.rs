//! A pool of vectors, for buffers that one thread fills and another thread drops much later.
//!
//! Invariants
//! - The spare vectors of a pool take at most the bytes that it was created with.
//! - A vector does not keep its pool alive. If the pool is gone, the vector is freed like any other.
//! - Dropping a vector never waits for a lock, so an application can drop a value anywhere, also after a fork.

use crate::poison::IgnorePoison;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

/// The most spare vectors of a pool. It bounds the time to insert one.
const SPARES_MAX: usize = 1024;

/// Lends vectors. Clones share the spare ones.
pub(crate) struct Pool<T>(Arc<Mutex<Spares<T>>>);

struct Spares<T> {
    /// Empty vectors, in ascending order of their capacity.
    vectors: Vec<Vec<T>>,
    bytes: usize,
    bytes_max: usize,
    is_keeping: bool,
}

/// A vector that returns to its [`Pool`] when it is dropped.
pub(crate) struct Pooled<T> {
    items: Vec<T>,
    pool: Weak<Mutex<Spares<T>>>,
}

impl<T> Pool<T> {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let spares = Spares { vectors: Vec::new(), bytes: 0, bytes_max, is_keeping: true };
        Self(Arc::new(Mutex::new(spares)))
    }

    /// An empty vector with room for `length` items, and for at most a quarter more.
    pub(crate) fn take(&self, length: usize) -> Pooled<T> {
        let mut spares = self.spares();
        let at = spares.vectors.partition_point(|spare| spare.capacity() <= length + length / 4);
        let fitting = at.checked_sub(1).filter(|at| spares.vectors[*at].capacity() >= length);
        let spare = fitting.map(|at| spares.remove(at));
        drop(spares);
        let items = spare.unwrap_or_else(|| Vec::with_capacity(length));
        Pooled { items, pool: Arc::downgrade(&self.0) }
    }

    /// Sets whether the pool keeps the vectors that return. `false` also frees the spare ones.
    pub(crate) fn keep_spares(&self, is_keeping: bool) {
        let mut spares = self.spares();
        spares.is_keeping = is_keeping;
        if !is_keeping {
            (spares.vectors, spares.bytes) = (Vec::new(), 0);
        }
    }

    /// The memory of the spare vectors.
    #[cfg(test)]
    pub(crate) fn spare_bytes(&self) -> usize {
        self.spares().bytes
    }

    fn spares(&self) -> MutexGuard<'_, Spares<T>> {
        self.0.lock().ignore_poison()
    }
}

impl<T> Clone for Pool<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> std::fmt::Debug for Pool<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pool").finish_non_exhaustive()
    }
}

impl<T> Spares<T> {
    fn remove(&mut self, at: usize) -> Vec<T> {
        let vector = self.vectors.remove(at);
        self.bytes -= bytes_of(&vector);
        vector
    }

    /// Whether to keep this vector. One vector may take only a small part of the pool, or it would keep the usual
    /// sizes out.
    fn wants(&self, vector: &Vec<T>) -> bool {
        let bytes = bytes_of(vector);
        let fits = self.bytes + bytes <= self.bytes_max && self.vectors.len() < SPARES_MAX;
        self.is_keeping && fits && (1..=self.bytes_max / 16).contains(&bytes)
    }
}

fn bytes_of<T>(vector: &Vec<T>) -> usize {
    vector.capacity() * size_of::<T>()
}

impl<T> Drop for Pooled<T> {
    fn drop(&mut self) {
        let Some(pool) = self.pool.upgrade() else { return };
        // Drop the items before taking the lock, because their destructors can take long.
        self.items.clear();
        if let Ok(mut spares) = pool.try_lock()
            && spares.wants(&self.items)
        {
            let vector = std::mem::take(&mut self.items);
            let at = spares.vectors.partition_point(|spare| spare.capacity() <= vector.capacity());
            spares.bytes += bytes_of(&vector);
            spares.vectors.insert(at, vector);
        }
    }
}

/// A vector that belongs to no pool.
impl<T> From<Vec<T>> for Pooled<T> {
    fn from(items: Vec<T>) -> Self {
        Self { items, pool: Weak::new() }
    }
}

impl<T> Deref for Pooled<T> {
    type Target = Vec<T>;

    fn deref(&self) -> &Vec<T> {
        &self.items
    }
}

impl<T> DerefMut for Pooled<T> {
    fn deref_mut(&mut self) -> &mut Vec<T> {
        &mut self.items
    }
}

impl<T> AsRef<[T]> for Pooled<T> {
    fn as_ref(&self) -> &[T] {
        &self.items
    }
}

impl<T: std::fmt::Debug> std::fmt::Debug for Pooled<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.items.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_vector_is_lent_again_empty_if_its_size_fits() {
        let (pool, item) = (Pool::new(1 << 20), Arc::new(()));
        let mut first = pool.take(100);
        first.push(Arc::clone(&item));
        drop(first);
        assert_eq!(Arc::strong_count(&item), 1, "a spare vector has no items");
        let others = [pool.take(101), pool.take(79)];
        assert_eq!(others.each_ref().map(|it| it.capacity()), [101, 79]);
        let again = pool.take(80);
        assert_eq!((again.len(), again.capacity(), pool.spare_bytes()), (0, 100, 0));
    }

    #[test]
    fn the_spare_vectors_stay_within_the_limits() {
        let pool = Pool::<u8>::new(1600);
        drop([pool.take(101), pool.take(0)]);
        assert!(pool.spares().vectors.is_empty());
        drop((0..20).map(|_| pool.take(100)).collect::<Vec<_>>());
        assert_eq!(pool.spare_bytes(), 1600);
        pool.keep_spares(false);
        drop(pool.take(60));
        assert_eq!(pool.spare_bytes(), 0);
        pool.keep_spares(true);
        drop((0..2 * SPARES_MAX).map(|_| pool.take(1)).collect::<Vec<_>>());
        assert_eq!(pool.spare_bytes(), SPARES_MAX);
    }

    #[test]
    fn a_vector_is_freed_if_its_pool_is_locked_or_gone() {
        let pool = Pool::<u8>::new(1600);
        let (early, mut late) = (pool.take(10), pool.take(10));
        let locked = pool.spares();
        drop(early);
        assert_eq!(locked.bytes, 0);
        drop(locked);
        drop(pool);
        late.push(7);
        assert_eq!((late.pool.strong_count(), &late[..]), (0, &[7][..]));
    }
}
