//! What can be wrong with a certificate or its key.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::sign::SigningKey;

use crate::pem::{PemProblem, parse_key};

/// One file and what is wrong with it.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", file.display())]
pub struct CertificateError {
    /// The file, or the directory where no single file is to blame.
    pub file: PathBuf,
    /// What is wrong with it.
    pub problem: CertificateProblem,
}

/// What can be wrong with a certificate or key file.
#[derive(Debug, thiserror::Error)]
pub enum CertificateProblem {
    /// The file cannot be read, or is no PEM of certificates.
    #[error(transparent)]
    Pem(#[from] PemProblem),
    /// A chain stands alone.
    #[error("has no private key: {} is missing", .0.display())]
    NoKey(PathBuf),
    /// A key stands alone.
    #[error("has no certificate: {} is missing", .0.display())]
    NoChain(PathBuf),
    /// No section with a private key.
    #[error("contains no private key (unencrypted PKCS #8, SEC 1 or PKCS #1)")]
    NoPrivateKey,
    /// The leaf is not a certificate.
    #[error("starts with a certificate that cannot be parsed: {0}")]
    InvalidCertificate(String),
    /// The key is of no kind that TLS can use.
    #[error("contains an unusable private key: {0}")]
    InvalidKey(String),
    /// The key belongs to another certificate.
    #[error("does not match the first certificate of {}", .0.display())]
    KeyMismatch(PathBuf),
    /// The key belongs to the chain, yet not to its first certificate.
    #[error("matches a later certificate of {}: the leaf certificate must come first", .0.display())]
    LeafNotFirst(PathBuf),
    /// Nothing a client could ask for.
    #[error(
        "covers no host: the first certificate has no DNS name among its subject alternative \
         names"
    )]
    NoNames,
    /// Another pair holds a name, and clients may not accept this one in its place.
    #[error(
        "lists {name}, which {} serves with a certificate from another issuer: remove the name \
         from this certificate, or remove the other pair",
        holder.display()
    )]
    NameTaken {
        /// The name that both list.
        name: String,
        /// The chain file that serves it.
        holder: PathBuf,
    },
    /// The same, where the other pair covers the name with a wildcard.
    #[error(
        "lists {name}, which {} serves with a wildcard certificate from another issuer: remove \
         the name from this certificate, or name this pair {name}.crt and {name}.key to serve it",
        holder.display()
    )]
    NameUnderWildcard {
        /// The name that this certificate lists.
        name: String,
        /// The chain file that serves it.
        holder: PathBuf,
    },
    /// ACME owns a name, and clients may not accept this pair in its place.
    #[error(
        "lists {name}, which would displace the ACME certificate for {owner}: remove the name \
         from this certificate, or name this pair {pair}.crt and {pair}.key to serve it"
    )]
    NameOwnedByAcme {
        /// The name that this certificate lists.
        name: String,
        /// The name or wildcard that ACME owns.
        owner: String,
        /// What the pair must be called to take the name.
        pair: String,
    },
    /// The pair that `certificates.default` names is not there.
    #[error("has no pair {0}.crt and {0}.key, which is the default certificate")]
    NoDefault(String),
    /// The system hands out no random numbers, or the like.
    #[error("cannot be served: {0}")]
    Crypto(#[source] rustls::Error),
}

/// The private key in a PEM text, ready to sign.
///
/// # Errors
/// There is none, or TLS has no use for it.
pub fn signing_key(
    text: &[u8],
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, CertificateProblem> {
    let key = parse_key(text).map_err(|problem| match problem {
        PemProblem::NoPrivateKey => CertificateProblem::NoPrivateKey,
        problem => problem.into(),
    })?;
    provider
        .key_provider
        .load_private_key(key)
        .map_err(|error| CertificateProblem::InvalidKey(error.to_string()))
}
