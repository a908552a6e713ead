//! What can be wrong with a directory of certificates.

use std::error::Error;
use std::fmt;
use std::io::ErrorKind;
use std::path::PathBuf;

use certificates::pem::PemProblem;
use certificates::{CertificateError, CertificateProblem};

/// What helps where there is no certificate yet.
pub const FIRST_CERTIFICATE: &str =
    "configure `acme`, or run `router init` to create test certificates";

/// Everything that is wrong with a directory, collected in one go; never empty.
#[derive(Debug)]
pub struct CertificateErrors(pub Vec<CertificateError>);

impl fmt::Display for CertificateErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, error) in self.0.iter().enumerate() {
            if at > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{error}")?;
        }
        Ok(())
    }
}

impl Error for CertificateErrors {}

/// What helps, if the error or one of its causes is that there is no certificate yet.
pub fn help_for(error: &(dyn Error + 'static)) -> Option<&'static str> {
    let Some(found) = error.downcast_ref::<CertificateError>() else {
        return help_for(error.source()?);
    };
    match &found.problem {
        CertificateProblem::Pem(PemProblem::Unreadable(error))
            if error.kind() == ErrorKind::NotFound =>
        {
            Some(FIRST_CERTIFICATE)
        }
        _ => None,
    }
}

/// Something that is served all the same, but that somebody should look at.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {kind}", file.display())]
pub struct Warning {
    /// The file.
    pub file: PathBuf,
    /// What to look at.
    pub kind: WarningKind,
}

/// What is worth a warning.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WarningKind {
    /// Clients will refuse it.
    #[error("expired on {0}")]
    Expired(String),
    /// Clients will refuse it for now.
    #[error("is not valid before {0}")]
    NotYetValid(String),
    /// A subject alternative name that no server name can match.
    #[error("contains the name {0:?}, which is not a valid server name: ignored")]
    UnusableName(String),
    /// Another pair with the same kind of key serves this name.
    #[error("is not served for {name} while {}, which has the same key type, is valid", winner.display())]
    Superseded {
        /// The name both certificates hold.
        name: String,
        /// The file that is served.
        winner: PathBuf,
    },
    /// The chain ends with the server's own certificate, and its issuer is no authority that is known
    /// here.
    #[error(
        "contains only the leaf certificate, issued by {0}: clients that do not trust this \
         issuer directly will reject it; append the issuer's certificate (with certbot, use \
         fullchain.pem)"
    )]
    NoIntermediate(String),
    /// Something beside the pairs that somebody may take for one.
    #[error("is ignored: {0}")]
    NotRead(String),
    /// A certificate authority beside the pairs, as cert-manager writes it.
    #[error("is a CA certificate without a key: ignored")]
    AuthorityIgnored,
}
