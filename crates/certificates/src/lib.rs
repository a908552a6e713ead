//! Certificates and their keys.
//!
//! Every program reads its PEM here ([`pem`]): all of a text or nothing, and never a word of it in a message. Whom a
//! file of authorities stands for says [`trust`], and [`issue`] makes new ones.

#![forbid(unsafe_code)]

pub mod client_ca;
mod error;
pub mod issue;
pub mod pem;
#[cfg(any(test, feature = "test-util"))]
pub mod pki;
pub mod signature;
pub mod trust;

pub use error::{CertificateError, CertificateProblem, signing_key};
