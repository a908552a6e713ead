//! The blocks of a PEM text (RFC 7468), as people save them: joined without a line end between them, all in one
//! line, indented, with any line ends and any text around them.
//!
//! A text is read whole or refused. What looks like a piece of a block and belongs to none is a fault, since whoever
//! skips it loses a certificate without a word. Faults tell lines and never content: it may be a key.

use rustls::pki_types::pem::{PemObject as _, SectionKind};

use super::der;

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";

/// What labels of ours begin with, without blanks: whatever has lost its dashes is known by them.
const LABELS: [&[u8]; 11] = [
    b"CERTIFICATE",
    b"X509",
    b"TRUSTEDCERTIFICATE",
    b"PKCS7",
    b"CMS",
    b"PRIVATEKEY",
    b"RSAPRIVATEKEY",
    b"ECPRIVATEKEY",
    b"DSAPRIVATEKEY",
    b"ENCRYPTEDPRIVATEKEY",
    b"OPENSSHPRIVATEKEY",
];

/// One block.
pub(super) struct Block {
    pub(super) kind: Kind,
    pub(super) content: Content,
}

/// What a block is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Certificate,
    PrivateKey,
    RevocationList,
    Other,
}

/// What stands in a block.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// DER, one whole value.
    Der(Vec<u8>),
    /// A form that nobody here reads, in words that tell what to do.
    Foreign(&'static str),
    /// Nothing that we ask for.
    Ignored,
}

/// Where a text is broken, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct Fault {
    /// Counted from 1.
    pub line: usize,
    /// In words, without content.
    pub what: &'static str,
}

/// Every block of a text, in its order.
///
/// # Errors
/// The first piece that is broken.
pub(super) fn blocks(text: &[u8]) -> Result<Vec<Block>, Fault> {
    let mut scanner = Scanner { text, at: 0 };
    let mut blocks = Vec::new();
    while let Some(label) = scanner.next_label()? {
        blocks.push(scanner.block(label)?);
    }
    Ok(blocks)
}

/// Whether a text has any block at all.
pub(super) fn has_begin(text: &[u8]) -> bool {
    find(text, BEGIN).is_some()
}

struct Scanner<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> Scanner<'a> {
    fn fault(&self, at: usize, what: &'static str) -> Fault {
        Fault {
            line: line_of(self.text, at),
            what,
        }
    }

    /// Passes over what stands between blocks, up to behind the next BEGIN line.
    fn next_label(&mut self) -> Result<Option<&'a [u8]>, Fault> {
        while self.at < self.text.len() {
            let begins_line = self.at == 0 || is_line_end(self.text[self.at - 1]);
            let rest = &self.text[self.at..];
            let length = rest.iter().position(|&byte| is_line_end(byte));
            let line = &rest[..length.unwrap_or(rest.len())];
            let is_comment = begins_line && line.trim_ascii_start().starts_with(b"#");
            if is_comment && find(line, BEGIN).is_some() && find(line, END).is_some() {
                let what = "a whole block is on a line that starts with #: put the comment and the block on separate lines";
                return Err(self.fault(self.at, what));
            }
            let begin = find(line, BEGIN).filter(|_| !is_comment);
            let around = &line[..begin.unwrap_or(line.len())];
            if !is_comment && let Some(what) = piece(around) {
                return Err(self.fault(self.at, what));
            }
            let Some(begin) = begin else {
                // With its line end.
                self.at = (self.at + line.len() + 1).min(self.text.len());
                continue;
            };
            let label = &line[begin + BEGIN.len()..];
            let end = find(label, DASHES).filter(|&end| label[..end].iter().all(is_label));
            let Some(end) = end else {
                return Err(self.fault(self.at, "the BEGIN line is malformed"));
            };
            self.at += begin + BEGIN.len() + end + DASHES.len();
            return Ok(Some(&label[..end]));
        }
        Ok(None)
    }

    /// The block whose BEGIN line was just passed.
    fn block(&mut self, label: &[u8]) -> Result<Block, Fault> {
        let begin = self.at;
        let rest = &self.text[begin..];
        let Some(length) = find(rest, DASHES) else {
            return Err(self.fault(
                begin,
                "the block that begins here is truncated: it has no END line",
            ));
        };
        let (body, end) = rest.split_at(length);
        let Some(end) = end.strip_prefix(END) else {
            return Err(self.fault(begin, "the block that begins here has no END line"));
        };
        let ends = end
            .strip_prefix(label)
            .is_some_and(|end| end.starts_with(DASHES));
        if !ends {
            let what = "the END line is malformed or does not match its BEGIN line";
            return Err(self.fault(begin + length, what));
        }
        self.at += length + END.len() + label.len() + DASHES.len();
        let (kind, section, foreign) = known(label);
        let content = match (section, foreign) {
            (_, Some(foreign)) => Content::Foreign(foreign),
            (None, None) => Content::Ignored,
            (Some(_), None) if body.trim_ascii_start().starts_with(b"Proc-Type:") => {
                Content::Foreign(
                    "is encrypted (Proc-Type: 4,ENCRYPTED): remove the passphrase with openssl \
                     pkey -in FILE -out NEW",
                )
            }
            (Some(section), None) => {
                let value = decoded(body, section).map_err(|what| self.fault(begin, what))?;
                if section == SectionKind::Certificate && der::is_pkcs7(&value) {
                    Content::Foreign(PKCS7)
                } else {
                    Content::Der(value)
                }
            }
        };
        Ok(Block { kind, content })
    }
}

pub(super) const PKCS7: &str =
    "is PKCS#7: extract the certificates with openssl pkcs7 -print_certs -in FILE -out NEW";

/// What a label stands for, and what to do about those that nobody here reads.
fn known(label: &[u8]) -> (Kind, Option<SectionKind>, Option<&'static str>) {
    match label {
        b"CERTIFICATE" | b"X509 CERTIFICATE" => {
            (Kind::Certificate, Some(SectionKind::Certificate), None)
        }
        b"TRUSTED CERTIFICATE" => (
            Kind::Certificate,
            None,
            Some(
                "is in OpenSSL's trusted certificate format: convert it with openssl x509 -in \
                 FILE -out NEW",
            ),
        ),
        b"PKCS7" | b"PKCS #7 SIGNED DATA" | b"CMS" => (Kind::Certificate, None, Some(PKCS7)),
        b"PRIVATE KEY" => (Kind::PrivateKey, Some(SectionKind::PrivateKey), None),
        b"RSA PRIVATE KEY" => (Kind::PrivateKey, Some(SectionKind::RsaPrivateKey), None),
        b"EC PRIVATE KEY" => (Kind::PrivateKey, Some(SectionKind::EcPrivateKey), None),
        b"ENCRYPTED PRIVATE KEY" => (
            Kind::PrivateKey,
            None,
            Some("is encrypted: remove the passphrase with openssl pkey -in FILE -out NEW"),
        ),
        b"OPENSSH PRIVATE KEY" => (
            Kind::PrivateKey,
            None,
            Some("is an OpenSSH key: convert it with ssh-keygen -p -m PKCS8 -f FILE"),
        ),
        b"DSA PRIVATE KEY" => (
            Kind::PrivateKey,
            None,
            Some("is a DSA key, which TLS no longer supports"),
        ),
        b"X509 CRL" => (Kind::RevocationList, Some(SectionKind::Crl), None),
        _ => (Kind::Other, None, None),
    }
}

/// The one whole value of DER that a body stands for. Keys are decoded in constant time, which is why it is left to
/// rustls; it gets a text that leaves no room for doubt.
#[expect(
    clippy::disallowed_methods,
    reason = "this is the place that all others are sent to"
)]
fn decoded(body: &[u8], section: SectionKind) -> Result<Vec<u8>, &'static str> {
    let (begin, end): (&[u8], &[u8]) = match section {
        SectionKind::PrivateKey | SectionKind::RsaPrivateKey | SectionKind::EcPrivateKey => (
            b"-----BEGIN PRIVATE KEY-----\n",
            b"\n-----END PRIVATE KEY-----\n",
        ),
        _ => (
            b"-----BEGIN CERTIFICATE-----\n",
            b"\n-----END CERTIFICATE-----\n",
        ),
    };
    let mut clean = Vec::with_capacity(begin.len() + body.len() + end.len());
    clean.extend_from_slice(begin);
    let mut bytes = body.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        match byte {
            b' ' | b'\t' | b'\r' | b'\n' => {}
            // Line ends that JSON or a shell has written out.
            b'\\' if bytes.next_if(|next| matches!(next, b'n' | b'r')).is_some() => {}
            b'+' | b'/' | b'=' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => clean.push(byte),
            _ => return Err("the block that begins here contains a character that is not base64"),
        }
    }
    clean.extend_from_slice(end);
    let damaged = "the block that begins here is corrupt: it has missing or extra characters";
    match <(SectionKind, Vec<u8>)>::from_pem_slice(&clean) {
        Ok((_, value)) if der::is_one_sequence(&value) => Ok(value),
        _ => Err(damaged),
    }
}

/// What is wrong with a text between blocks: it looks like a piece of one.
fn piece(text: &[u8]) -> Option<&'static str> {
    if text.is_empty() {
        return None;
    }
    let squeezed: Vec<u8> = text
        .iter()
        .copied()
        .filter(|byte| !byte.is_ascii_whitespace())
        .collect();
    for word in [&b"BEGIN"[..], b"END"] {
        let mut from = 0;
        while let Some(found) = find(&squeezed[from..], word) {
            let (before, after) = (
                &squeezed[..from + found],
                &squeezed[from + found + word.len()..],
            );
            if (before.is_empty() || ends_with_dash(before))
                && (after.starts_with(DASHES)
                    || LABELS.iter().any(|label| after.starts_with(label)))
            {
                return Some("a BEGIN or END line is malformed or unmatched");
            }
            from += found + word.len();
        }
    }
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'=');
    let headless = squeezed.len() >= 60
        && (squeezed.starts_with(b"MI") || squeezed.starts_with(b"LS0tLS1CRUdJTi"))
        && squeezed.iter().all(is_base64);
    headless.then_some("base64 data outside of any block: its BEGIN line is missing")
}

/// Also those that word processors make of them, in UTF-8 and in Windows' own encoding.
fn ends_with_dash(text: &[u8]) -> bool {
    match text {
        [.., b'-' | 0x96 | 0x97] => true,
        [.., 0xe2, 0x80, last] => (0x90..=0x95).contains(last),
        [.., 0xe2, 0x88, 0x92] => true,
        _ => false,
    }
}

fn is_label(byte: &u8) -> bool {
    matches!(byte, b' ' | b'#' | b'.' | b'/' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z')
}

fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

fn line_of(text: &[u8], at: usize) -> usize {
    let before = &text[..at];
    let ends = before.iter().filter(|&&byte| byte == b'\n').count();
    let carriage = before.iter().filter(|&&byte| byte == b'\r').count();
    1 + if ends == 0 { carriage } else { ends }
}

fn find(text: &[u8], wanted: &[u8]) -> Option<usize> {
    let first = wanted[0];
    let mut from = 0;
    while let Some(found) = text[from..].iter().position(|&byte| byte == first) {
        if text[from + found..].starts_with(wanted) {
            return Some(from + found);
        }
        from += found + 1;
    }
    None
}
