//! Certificates, keys and revocation lists in PEM files, as people save them. Every program reads all of its PEM here.
//!
//! A text is read whole or refused: `blocks` finds what stands in it, `foreign` names what is no PEM. No message
//! repeats content, which may be a key, and what is handed on is written anew by [`Authorities::to_pem`] and the like.

mod blocks;
mod der;
#[cfg(feature = "files")]
mod files;
mod foreign;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::public_key::PublicKey;

pub use blocks::Fault;
use blocks::{Block, Content, Kind, blocks};
#[cfg(feature = "files")]
pub use files::{read_chain, read_key, read_up_to};

/// More than any chain; keeps a wrong path from filling the memory.
pub const MAX_FILE: u64 = 1 << 20;
/// Bits that an RSA key needs; rustls takes no signature of a shorter one.
const LEAST_RSA_BITS: usize = 2048;
/// Characters of a line (RFC 7468, section 2).
const WIDTH: usize = 64;

/// What can be wrong with a PEM file, whatever it is for.
#[derive(Debug, thiserror::Error)]
pub enum PemProblem {
    /// The file or directory could not be read.
    #[error("cannot be read: {0}")]
    Unreadable(#[source] io::Error),
    /// A folder, a pipe or the like.
    #[error("is not a regular file")]
    NotAFile,
    /// Larger than any such file is.
    #[error("is longer than {most} bytes")]
    TooLong {
        /// How long it may be.
        most: u64,
    },
    /// Users other than owner and group may use the key.
    #[error("is a world-readable private key (mode {mode:04o}): run chmod o= on it")]
    KeyOpenToOthers {
        /// The permission bits.
        mode: u32,
    },
    /// The PEM text is broken.
    #[error("is not valid PEM: {0}")]
    InvalidPem(Fault),
    /// It is saved in another form, encrypted or the like; in words that tell what to do.
    #[error("{0}")]
    Foreign(&'static str),
    /// No `CERTIFICATE` section.
    #[error("contains no certificate")]
    NoCertificate,
    /// No section with a private key.
    #[error("contains no private key (unencrypted PKCS #8, SEC 1 or PKCS #1)")]
    NoPrivateKey,
    /// No `X509 CRL` section.
    #[error("contains no revocation list")]
    NoRevocationList,
    /// A server's or client's own certificate that cannot hold names, or a purpose.
    #[error(
        "starts with an X.509 version 1 certificate, which has no subject alternative names: \
         reissue it with extensions (openssl x509 -extfile)"
    )]
    Version1,
    /// The key is too short to be trusted.
    #[error(
        "contains an RSA key of {bits} bits, which is too short: the minimum is {LEAST_RSA_BITS}"
    )]
    ShortKey {
        /// Its length.
        bits: usize,
    },
    /// One of several certificates is of no use as an authority.
    #[error("certificate {at}: {reason}")]
    Certificate {
        /// Which, counted from 1.
        at: usize,
        /// Why.
        reason: rustls::Error,
    },
}

/// The system has no certificate authorities.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot use the system CAs: {0}")]
pub struct NoSystemAuthorities(pub String);

/// The chain of a server or client, its own certificate first.
///
/// # Errors
/// The text is broken, holds no certificate, or the first is of version 1.
pub fn parse_chain(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemProblem> {
    let chain = certificates(text)?;
    if der::is_version_1(&chain[0]) {
        return Err(PemProblem::Version1);
    }
    Ok(chain)
}

/// Every certificate of a PEM text, at least one.
///
/// # Errors
/// The text is broken, or holds none.
pub fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemProblem> {
    let found = all(text, Kind::Certificate, PemProblem::NoCertificate)?;
    Ok(found.into_iter().map(CertificateDer::from).collect())
}

/// The blocks of a PEM text as they stand there, each with what is written above it.
#[must_use]
pub fn text_blocks(text: &str) -> Vec<&str> {
    let mut blocks = Vec::new();
    let (mut start, mut end) = (0, 0);
    for line in text.split_inclusive('\n') {
        end += line.len();
        if line.starts_with("-----END ") {
            blocks.push(&text[start..end]);
            start = end;
        }
    }
    blocks
}

/// The private key of a PEM text. Of several the first counts.
///
/// # Errors
/// The text is broken, or holds no key that can be used: none at all, an encrypted one, one that is too short.
pub fn parse_key(text: &[u8]) -> Result<PrivateKeyDer<'static>, PemProblem> {
    let mut foreign = None;
    for block in read_blocks(text)? {
        match (block.kind, block.content) {
            (Kind::PrivateKey, Content::Der(key)) => return usable_key(key),
            (Kind::PrivateKey, Content::Foreign(form)) => foreign = foreign.or(Some(form)),
            _ => {}
        }
    }
    Err(foreign.map_or(PemProblem::NoPrivateKey, PemProblem::Foreign))
}

fn usable_key(key: Vec<u8>) -> Result<PrivateKeyDer<'static>, PemProblem> {
    match der::rsa_bits(&key) {
        Some(bits) if bits < LEAST_RSA_BITS => return Err(PemProblem::ShortKey { bits }),
        _ => {}
    }
    // By what it is, not by its label: the two are confused often enough.
    PrivateKeyDer::try_from(key).map_err(|_| PemProblem::NoPrivateKey)
}

/// Every revocation list of a PEM text, at least one.
///
/// # Errors
/// The text is broken, or holds none.
pub fn revocation_lists(
    text: &[u8],
) -> Result<Vec<CertificateRevocationListDer<'static>>, PemProblem> {
    let found = all(text, Kind::RevocationList, PemProblem::NoRevocationList)?;
    Ok(found.into_iter().map(Into::into).collect())
}

/// All of a kind. One that is saved in another form is not left out but refused.
fn all(text: &[u8], kind: Kind, none: PemProblem) -> Result<Vec<Vec<u8>>, PemProblem> {
    let mut found = Vec::new();
    for block in read_blocks(text)? {
        match block.content {
            Content::Der(value) if block.kind == kind => found.push(value),
            Content::Foreign(form) if block.kind == kind => return Err(PemProblem::Foreign(form)),
            _ => {}
        }
    }
    if found.is_empty() {
        Err(none)
    } else {
        Ok(found)
    }
}

fn read_blocks(text: &[u8]) -> Result<Vec<Block>, PemProblem> {
    // Notepad and Windows PowerShell put a byte order mark before UTF-8.
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
    // Binary files may hold anything, BEGIN lines included; a text without one may be in base64 as a whole.
    let is_foreign = text.contains(&0) || !blocks::has_begin(text);
    match foreign::form(text).filter(|_| is_foreign) {
        Some(form) => Err(PemProblem::Foreign(form)),
        None => blocks(text).map_err(PemProblem::InvalidPem),
    }
}

/// Authorities that somebody trusts.
#[derive(Clone, Debug)]
pub struct Authorities {
    certificates: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
}

/// Every certificate of a PEM text, each of which has to be usable: one that is skipped in silence
/// is an outage later.
///
/// # Errors
/// What is wrong, and with which certificate.
pub fn authorities(text: &[u8]) -> Result<Authorities, PemProblem> {
    let certificates = certificates(text)?;
    let mut roots = RootCertStore::empty();
    for (at, certificate) in certificates.iter().enumerate() {
        roots
            .add(certificate.clone())
            .map_err(|reason| PemProblem::Certificate { at: at + 1, reason })?;
    }
    // One of many may be of no use any more; a file of nothing else never lets anybody in.
    let short: Vec<usize> = certificates.iter().filter_map(short_key).collect();
    if let [bits, ..] = short[..]
        && short.len() == certificates.len()
    {
        return Err(PemProblem::ShortKey { bits });
    }
    Ok(Authorities {
        certificates,
        roots,
    })
}

/// The length of a certificate's RSA key, if nothing that it has signed is taken.
fn short_key(certificate: &CertificateDer<'_>) -> Option<usize> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    match certificate.public_key().parsed() {
        Ok(PublicKey::RSA(key)) => {
            Some(key.key_size()).filter(|bits| (1..LEAST_RSA_BITS).contains(bits))
        }
        _ => None,
    }
}

impl Authorities {
    /// For rustls.
    #[must_use]
    pub fn roots(&self) -> &RootCertStore {
        &self.roots
    }

    /// The certificates, in the order of the text.
    #[must_use]
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// The certificates and nothing else of the text they were read from: a private key that stands
    /// beside them must not be sent to anybody.
    #[must_use]
    pub fn to_pem(&self) -> String {
        chain_to_pem(&self.certificates)
    }
}

/// Certificates as PEM text.
#[must_use]
pub fn chain_to_pem(chain: &[CertificateDer<'_>]) -> String {
    let mut text = String::new();
    for certificate in chain {
        write_block(&mut text, "CERTIFICATE", certificate);
    }
    text
}

/// A private key as PEM text, for libraries that take nothing else.
#[must_use]
pub fn key_to_pem(key: &PrivateKeyDer<'_>) -> String {
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    let mut text = String::new();
    write_block(&mut text, label, key.secret_der());
    text
}

fn write_block(text: &mut String, label: &str, value: &[u8]) {
    let encoded = STANDARD.encode(value);
    // Writing to a String cannot fail.
    let _ = writeln!(text, "-----BEGIN {label}-----");
    let mut rest = encoded.as_str();
    while !rest.is_empty() {
        let (line, after) = rest.split_at(rest.len().min(WIDTH));
        let _ = writeln!(text, "{line}");
        rest = after;
    }
    let _ = writeln!(text, "-----END {label}-----");
}

/// The certificate authorities that this system trusts.
///
/// # Errors
/// There is none that can be used.
pub fn system_authorities() -> Result<RootCertStore, NoSystemAuthorities> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    // Some systems carry authorities that webpki cannot parse; the others still count.
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let reason = match found.errors.first() {
            Some(error) => error.to_string(),
            None => "none found (on Debian, install ca-certificates)".into(),
        };
        return Err(NoSystemAuthorities(reason));
    }
    Ok(roots)
}

/// What must hold for any bytes, for the fuzz target `pem` and the test that replays its corpus: what is written anew
/// reads the same again, and no message repeats what it is about. Tells whether anything could be read.
///
/// # Panics
/// It does not hold.
#[doc(hidden)]
pub fn fuzz(data: &[u8]) -> bool {
    let repeats = |problem: &PemProblem| {
        let message = format!("{problem} {problem:?}");
        let mut pieces = data.windows(24).filter(|piece| piece.is_ascii());
        pieces.any(|piece| {
            let is_secret = piece.iter().all(u8::is_ascii_alphanumeric);
            is_secret && message.as_bytes().windows(24).any(|shown| shown == piece)
        })
    };
    let chain = certificates(data);
    let key = parse_key(data);
    let lists = revocation_lists(data);
    if let Ok(chain) = &chain {
        let again = certificates(chain_to_pem(chain).as_bytes());
        assert_eq!(again.as_ref().ok(), Some(chain));
    }
    if let Ok(key) = &key {
        let again = parse_key(key_to_pem(key).as_bytes());
        assert!(again.is_ok_and(|again| again.secret_der() == key.secret_der()));
    }
    let problems = [
        chain.as_ref().err(),
        key.as_ref().err(),
        lists.as_ref().err(),
    ];
    assert!(!problems.into_iter().flatten().any(repeats));
    let _ = authorities(data);
    chain.is_ok() || key.is_ok() || lists.is_ok()
}
