//! What a file is that holds no PEM, in words that tell what to do.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::blocks::PKCS7;
use super::der;

const PKCS12: &str =
    "is PKCS#12 (.p12, .pfx): convert it to PEM with openssl pkcs12 -nodes -in FILE -out NEW";

/// The form of a text, if it is one that cannot be read. Text of any language is none.
pub(super) fn form(text: &[u8]) -> Option<&'static str> {
    match text {
        // The second is a key of under 128 bytes, P-256 or Ed25519: a short length, then its version.
        [0x30, 0x80..=0x84, ..] | [0x30, _, 2, 1, ..] => return Some(binary(text)),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, b'-', ..] | [b'-', 0, ..] => {
            return Some("is saved as UTF-16: save it as UTF-8 (PowerShell: -Encoding ascii)");
        }
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => {
            return Some(
                "is a Java keystore: convert it to PKCS#12 with keytool -importkeystore, then to \
                 PEM with openssl pkcs12",
            );
        }
        _ if text.contains(&0) => return Some("is not text: expected PEM"),
        _ if text.starts_with(b"PuTTY") => {
            return Some("is a PuTTY key, which TLS cannot use");
        }
        _ => {}
    }
    in_base64(text)
}

fn binary(text: &[u8]) -> &'static str {
    if der::is_pkcs12(text) {
        PKCS12
    } else if der::is_pkcs7(text) {
        "is PKCS#7 in DER: extract the certificates with openssl pkcs7 -inform der -print_certs \
         -in FILE -out NEW"
    } else {
        "is DER, not PEM: convert it with openssl x509, crl or pkey -inform der -in FILE -out NEW"
    }
}

/// A text that is nothing but base64, as values of Kubernetes secrets are.
fn in_base64(text: &[u8]) -> Option<&'static str> {
    // As much as it takes to know.
    let head: Vec<u8> = text
        .iter()
        .copied()
        .filter(|byte| !byte.is_ascii_whitespace() && *byte != b'"')
        .take(32)
        .collect();
    let head = STANDARD.decode(&head).ok()?;
    match &*head {
        [0xef, 0xbb, 0xbf, b'-', ..] | [b'-', b'-', b'-', b'-', ..] | [b'#', b' ', ..] => {
            Some("is still base64-encoded, as in a Kubernetes Secret: decode it with base64 -d")
        }
        [0x30, 0x80..=0x84, ..] if der::is_pkcs7(&head) => Some(PKCS7),
        [0x30, 0x80..=0x84, ..] if der::is_pkcs12(&head) => Some(PKCS12),
        [0x30, 0x80..=0x84, ..] | [0x30, _, 2, 1, ..] => Some(
            "is base64 without BEGIN and END lines: add them, or decode it with base64 -d and \
             convert the DER with openssl",
        ),
        _ => None,
    }
}
