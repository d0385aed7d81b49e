//! SHA-256, which is a large part of applying a command on processors without SHA instructions.

use aws_lc_rs::digest::{SHA256, digest};

/// Most rows and events are shorter.
const SHORT_BYTES_MAX: usize = 1_024;

/// SHA-256 of the concatenated parts.
pub fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let (mut short, long) = ([0; SHORT_BYTES_MAX], parts.iter().map(|part| part.len()).sum());
    // For short parts, copying is cheaper than a digest context.
    let hash = match short.get_mut(..long) {
        Some(together) => {
            let mut rest = &mut *together;
            for part in parts {
                let (place, behind) = rest.split_at_mut(part.len());
                place.copy_from_slice(part);
                rest = behind;
            }
            digest(&SHA256, together)
        }
        None => digest(&SHA256, &parts.concat()),
    };
    hash.as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_hashed_as_if_concatenated() {
        // FIPS 180-2, appendix B.1.
        let abc = [
            0xba, 0x78, 0x16, 0xbf, 0x8f, 0x01, 0xcf, 0xea, 0x41, 0x41, 0x40, 0xde, 0x5d, 0xae, 0x22, 0x23, 0xb0, 0x03,
            0x61, 0xa3, 0x96, 0x17, 0x7a, 0x9c, 0xb4, 0x10, 0xff, 0x61, 0xf2, 0x00, 0x15, 0xad,
        ];
        assert_eq!(sha256(&[b"abc"]), abc);
        assert_eq!(sha256(&[b"a", b"", b"bc"]), abc);
        for length in [SHORT_BYTES_MAX, SHORT_BYTES_MAX + 1] {
            let long = vec![7; length];
            assert_eq!(sha256(&[&long[..9], &long[9..]]).as_slice(), digest(&SHA256, &long).as_ref());
        }
    }
}
