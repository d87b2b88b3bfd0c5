//! The key of a queued change, stored so that it is cheap to hand to several links.
//!
//! Every write sends its key to each link. If keys always lived on the heap, the client's thread
//! would allocate once per write, and the workers would compete for the reference count and free
//! the key on another processor. Most keys are short, so they are copied into the message instead.
//! This is known as the small-string optimization.

use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// The longest key that is stored inline. With its length and the enum's tag, it fills 32 bytes.
const INLINE_BYTES_MAX: usize = 30;

/// A key that a client has changed. Dereferences to the key's bytes.
#[derive(Clone, Debug)]
pub(super) enum ChangedKey {
    /// A short key: the first `len` of `bytes`.
    Inline { len: u8, bytes: [u8; INLINE_BYTES_MAX] },
    /// A long key. All links share one copy.
    Shared(Arc<[u8]>),
}

impl ChangedKey {
    /// Copies a key.
    #[inline]
    pub(super) fn new(key: &[u8]) -> Self {
        if key.len() > INLINE_BYTES_MAX {
            return ChangedKey::Shared(key.into());
        }

        let mut bytes = [0; INLINE_BYTES_MAX];
        bytes[..key.len()].copy_from_slice(key);
        ChangedKey::Inline { len: key.len() as u8, bytes }
    }
}

impl Deref for ChangedKey {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            ChangedKey::Inline { len, bytes } => &bytes[..usize::from(*len)],
            ChangedKey::Shared(bytes) => bytes,
        }
    }
}

impl PartialEq for ChangedKey {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for ChangedKey {}

impl Hash for ChangedKey {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write(self);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_any_length_keep_their_bytes() {
        for len in 0..=2 * INLINE_BYTES_MAX {
            let key: Vec<u8> = (1..=len as u8).collect();
            assert_eq!(*ChangedKey::new(&key), *key);
        }
    }

    #[test]
    fn a_trailing_zero_is_part_of_the_key() {
        assert_ne!(ChangedKey::new(b"key"), ChangedKey::new(b"key\0"));
    }
}
