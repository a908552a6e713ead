//! Request targets as people type them.
//!
//! Like NGINX, the router accepts every byte but blanks and control characters, and forwards the
//! target unchanged. Only what the next step cannot represent is percent-encoded, which means the same
//! to the application.

use std::borrow::Cow;
use std::fmt::Write as _;

use bytes::BytesMut;

/// Whether a target has no byte that could end it, or its line, for some reader.
pub fn is_target(target: &str) -> bool {
    // Without a branch per byte, so that it is done many bytes at a time.
    target.bytes().fold(true, |good, b| {
        good & (b > b' ') & (b != 0x7f) & (b != b'#')
    })
}

/// The target as text: bytes that are not UTF-8, such as Latin-1, are percent-encoded.
pub fn to_utf8(target: &[u8]) -> String {
    let mut text = String::with_capacity(target.len());
    for chunk in target.utf8_chunks() {
        text.push_str(chunk.valid());
        chunk
            .invalid()
            .iter()
            .for_each(|byte| encode(*byte, &mut text));
    }
    text
}

/// Applies [`to_utf8`] to the target of the request at the front of `input`. False if there is
/// nothing to change.
pub fn make_utf8(input: &mut BytesMut) -> bool {
    let mut blanks = memchr::memchr_iter(b' ', input);
    let (Some(start), Some(end)) = (blanks.next(), blanks.next()) else {
        return false;
    };
    if std::str::from_utf8(&input[start..end]).is_ok() {
        return false;
    }
    let target = to_utf8(&input[start..end]);
    let rest = input.split_off(end);
    input.truncate(start);
    input.extend_from_slice(target.as_bytes());
    input.extend_from_slice(&rest);
    true
}

/// The target for an HTTP/2 endpoint. The h2 crate takes an `http::Uri`, which cannot hold `<` and
/// `>`, `"` in a query, or `` ` `` in a path.
pub fn for_http2(target: &str) -> Cow<'_, str> {
    if !target
        .bytes()
        .any(|b| matches!(b, b'<' | b'>' | b'"' | b'`'))
    {
        return Cow::Borrowed(target);
    }
    let mut text = String::with_capacity(target.len() + 16);
    let mut in_query = false;
    for character in target.chars() {
        in_query |= character == '?';
        match (character, in_query) {
            ('<' | '>', _) | ('"', true) | ('`', false) => encode(character as u8, &mut text),
            _ => text.push(character),
        }
    }
    Cow::Owned(text)
}

fn encode(byte: u8, text: &mut String) {
    // Writing to a String cannot fail.
    let _ = write!(text, "%{byte:02X}");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_accepted_target_can_go_to_an_http2_endpoint(
            bytes in prop::collection::vec(prop_oneof![b'$'..=b'~', 0x80..=0xffu8, Just(b'"')], 0..40),
        ) {
            let target = format!("/{}", to_utf8(&bytes));
            prop_assert!(is_target(&target));
            let sent = for_http2(&target);
            let parsed = http::uri::PathAndQuery::try_from(&*sent).unwrap();
            prop_assert_eq!(parsed.as_str(), sent);
        }
    }
}
