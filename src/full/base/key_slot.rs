//! Maps a key to its *hash slot*, as the Redis Cluster specification defines it.
//!
//! A client library for Redis Cluster computes that `foo` is in slot 12182, and sends the request
//! to the node that owns that slot. Here every node holds every key, so slots only spread the load.
//! The server must still compute the same numbers as the clients.

/// The number of hash slots, which is the same in every Redis Cluster.
pub const SLOTS: u16 = 16_384;

const CRC16_POLYNOMIAL: u16 = 0x1021;

/// Returns the hash slot of a key. If the key has a hash tag, only the tag is hashed, so that
/// `{user1}.name` and `{user1}.email` share a slot.
pub fn slot(key: &[u8]) -> u16 {
    crc16(hash_tag(key).unwrap_or(key)) % SLOTS
}

/// Returns the bytes between the first `{` and the next `}`, if there are any.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let open = key.iter().position(|&byte| byte == b'{')?;
    let rest = &key[open + 1..];
    let len = rest.iter().position(|&byte| byte == b'}')?;

    if len == 0 { None } else { Some(&rest[..len]) }
}

/// Computes CRC-16/XMODEM, one bit at a time: the initial value is 0, and nothing is reflected.
fn crc16(bytes: &[u8]) -> u16 {
    let mut crc: u16 = 0;
    for &byte in bytes {
        crc ^= u16::from(byte) << 8;
        for _ in 0..8 {
            let is_top_bit_set = crc & 0x8000 != 0;
            crc <<= 1;
            if is_top_bit_set {
                crc ^= CRC16_POLYNOMIAL;
            }
        }
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_those_of_redis() {
        // The standard check value of this CRC, and the reply of Redis to `CLUSTER KEYSLOT foo`.
        assert_eq!(crc16(b"123456789"), 0x31c3);
        assert_eq!(slot(b"foo"), 12_182);
    }

    #[test]
    fn only_the_first_hash_tag_is_hashed() {
        assert_eq!(slot(b"{foo}.a"), slot(b"b{foo}{bar}"));
        assert_eq!(slot(b"{foo}"), slot(b"foo"));
    }

    #[test]
    fn the_whole_key_is_hashed_if_the_tag_is_empty_or_incomplete() {
        for key in ["{}foo", "{foo", "foo}", "}foo{"] {
            assert_eq!(slot(key.as_bytes()), crc16(key.as_bytes()) % SLOTS, "{key}");
        }
    }
}
