//! As much of DER (X.690) as tells one file from another.

const INTEGER: u8 = 0x02;
const OCTETS: u8 = 0x04;
const SEQUENCE: u8 = 0x30;
/// An object identifier below 1.2.840.113549.1.7: the kinds of PKCS#7.
const PKCS7: &[u8] = &[0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x07];
/// The number 3.
const VERSION_3: &[u8] = &[INTEGER, 1, 3];

/// Tag and content of the first value, and what follows it.
fn value(input: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&tag, rest) = input.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        0x81..=0x84 => {
            let (length, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
            let length = length
                .iter()
                .fold(0, |sum, &byte| sum << 8 | u64::from(byte));
            (usize::try_from(length).ok()?, rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((tag, content, rest))
}

fn tagged(wanted: u8, input: &[u8]) -> Option<(&[u8], &[u8])> {
    value(input).and_then(|(tag, content, rest)| (tag == wanted).then_some((content, rest)))
}

fn sequence(input: &[u8]) -> Option<&[u8]> {
    tagged(SEQUENCE, input).map(|(content, _)| content)
}

/// Whether this is one sequence and nothing else: certificates, keys and lists all are.
pub(super) fn is_one_sequence(input: &[u8]) -> bool {
    tagged(SEQUENCE, input).is_some_and(|(_, rest)| rest.is_empty())
}

/// Whether this begins PKCS#7, whose certificates are wrapped once more.
pub(super) fn is_pkcs7(start: &[u8]) -> bool {
    behind_header(start).is_some_and(|content| content.starts_with(PKCS7))
}

/// Whether this begins PKCS#12 (RFC 7292, section 4).
pub(super) fn is_pkcs12(start: &[u8]) -> bool {
    behind_header(start).is_some_and(|content| content.starts_with(VERSION_3))
}

/// What a sequence begins with, of which the end may be missing or not be told (BER).
fn behind_header(start: &[u8]) -> Option<&[u8]> {
    match start {
        [SEQUENCE, length @ 0x81..=0x84, rest @ ..] => rest.get(usize::from(length - 0x80)..),
        [SEQUENCE, _, rest @ ..] => Some(rest),
        _ => None,
    }
}

/// Whether this is a certificate of version 1, which does not say its version (RFC 5280, section 4.1).
pub(super) fn is_version_1(certificate: &[u8]) -> bool {
    sequence(certificate)
        .and_then(sequence)
        .is_some_and(|content| content.first() == Some(&INTEGER))
}

/// Bits of the modulus of a private RSA key, as PKCS#1 or PKCS#8 have it.
pub(super) fn rsa_bits(key: &[u8]) -> Option<usize> {
    let (_, rest) = tagged(INTEGER, sequence(key)?)?;
    if let Some((_, rest)) = tagged(SEQUENCE, rest) {
        let (inner, _) = tagged(OCTETS, rest)?;
        return tagged(INTEGER, sequence(inner)?).and_then(|(_, rest)| modulus_bits(rest));
    }
    modulus_bits(rest)
}

fn modulus_bits(input: &[u8]) -> Option<usize> {
    let (modulus, _) = tagged(INTEGER, input)?;
    let zeros = modulus.iter().take_while(|&&byte| byte == 0).count();
    let first = modulus.get(zeros)?;
    let bits = (modulus.len() - zeros) * 8 - first.leading_zeros() as usize;
    // Some keys are a bit or two short of what they were asked to be, and count as if they were not.
    Some(bits.next_multiple_of(8))
}
