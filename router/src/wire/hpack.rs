//! Finds `:path` in an HTTP/2 header block (RFC 7541) without decoding the rest.

pub(crate) mod huffman;

use std::ops::Range;

/// A literal `:path` field.
#[derive(Debug, PartialEq, Eq)]
pub struct PathField<'a> {
    /// The position of the value in the block, including its length prefix.
    pub value_range: Range<usize>,
    /// Whether the field enters the dynamic table, so that later requests can refer to it.
    pub indexed: bool,
    value: StringLiteral<'a>,
}

#[derive(Debug, PartialEq, Eq)]
struct StringLiteral<'a> {
    bytes: &'a [u8],
    huffman: bool,
}

/// Finds the literal `:path` of a block. Returns `None` if the path is a table index, or if the block is
/// truncated or malformed before the path ends.
pub fn find_path(block: &[u8]) -> Option<PathField<'_>> {
    let mut rest = block;
    loop {
        let first = *rest.first()?;
        let index = match first {
            0x80.. | 0x20..0x40 => {
                // This is an indexed field or a table size update, and neither has a literal.
                integer(&mut rest, if first >= 0x80 { 7 } else { 5 })?;
                continue;
            }
            0x40.. => integer(&mut rest, 6)?,
            _ => integer(&mut rest, 4)?,
        };
        let is_path = match index {
            0 => literal(&mut rest)?.decode()? == b":path",
            4 | 5 => true,
            // This is a regular field of the static table, so no pseudo-header field can follow.
            15..=61 => return None,
            _ => false,
        };
        let start = block.len() - rest.len();
        let value = literal(&mut rest)?;
        if is_path {
            return Some(PathField {
                value_range: start..block.len() - rest.len(),
                indexed: first >= 0x40,
                value,
            });
        }
    }
}

impl PathField<'_> {
    /// Returns the path, unless it is ordinary: a slash and then visible ASCII that every URI may hold.
    /// An ordinary path causes no allocation.
    pub fn unusual(&self) -> Option<Vec<u8>> {
        let mut first = None;
        let mut is_ordinary = true;
        self.value.for_each(|byte| {
            first.get_or_insert(byte);
            is_ordinary &= byte.is_ascii_graphic() && !matches!(byte, b'"' | b'<' | b'>' | b'`');
        });
        if is_ordinary && first == Some(b'/') {
            None
        } else {
            self.value.decode()
        }
    }
}

impl StringLiteral<'_> {
    fn for_each(&self, emit: impl FnMut(u8)) -> bool {
        if self.huffman {
            return huffman::decode(self.bytes, emit);
        }
        self.bytes.iter().copied().for_each(emit);
        true
    }

    fn decode(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        self.for_each(|byte| bytes.push(byte)).then_some(bytes)
    }
}

/// Decodes an integer (RFC 7541, section 5.1). No index or length in a frame needs more than four further bytes.
pub(crate) fn integer(rest: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut value = usize::from(*rest.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Reads a string literal without decoding it (RFC 7541, section 5.2).
fn literal<'a>(rest: &mut &'a [u8]) -> Option<StringLiteral<'a>> {
    let huffman = *rest.first()? >= 0x80;
    let length = integer(rest, 7)?;
    let bytes = rest.split_off(..length)?;
    Some(StringLiteral { bytes, huffman })
}

/// Asserts that a path is found as soon as it is complete, and not before. Returns
/// whether there is one.
#[doc(hidden)]
pub fn fuzz(block: &[u8]) -> bool {
    let Some(field) = find_path(block) else {
        return false;
    };
    let _ = field.unusual();
    assert_eq!(find_path(&block[..field.value_range.end - 1]), None);
    assert_eq!(find_path(&block[..field.value_range.end]), Some(field));
    true
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_bytes(block in vec(prop_oneof![0..8u8, any::<u8>()], 0..40)) {
            fuzz(&block);
        }

        #[test]
        fn a_path_that_is_left_alone_is_a_valid_uri(
            path in vec(prop_oneof![9 => b' '..=b'~', 1 => any::<u8>()], 0..8),
            first in prop::sample::select(&[0x04u8, 0x15, 0x44][..]),
        ) {
            let path = [b"/", &path[..]].concat();
            let block = [b"\x20\x82\x41\x01a", &[first, path.len() as u8][..], &path, b"\x87"].concat();
            let field = find_path(&block).unwrap();
            prop_assert_eq!((field.value_range.clone(), field.indexed), (6..block.len() - 1, first == 0x44));
            match field.unusual() {
                Some(found) => prop_assert_eq!(found, path),
                None => prop_assert!(http::uri::PathAndQuery::try_from(&path[..]).is_ok()),
            }
        }
    }
}
