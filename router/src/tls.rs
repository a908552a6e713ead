//! TLS towards clients and towards upstreams.
//!
//! [`CertificateStore`] is what the control plane loads from a directory and publishes;
//! [`accept()`] is a client's handshake, from the ClientHello to a stream; [`ClientConfigs`] makes
//! the configurations that upstream connections use.

mod accept;
mod acme_names;
mod automatic;
mod cache;
mod certificate;
mod chain;
mod challenges;
mod choice;
mod client_certificate;
mod directory;
mod entry;
mod error;
mod policy;
mod quic;
mod store;
#[cfg(test)]
mod tests;
mod tickets;
mod upstream;

pub use accept::{AcceptError, Accepted, Hello, accept};
pub use acme_names::AcmeNames;
pub use automatic::AutomaticCertificates;
pub(crate) use cache::{Cache, Loaded};
pub use certificate::{Algorithm, ServedCertificate};
pub use challenges::Challenges;
pub use entry::CertEntry;
pub use error::{CertificateErrors, FIRST_CERTIFICATE, Warning, WarningKind, help_for};
pub use policy::TlsPolicy;
pub(crate) use quic::QuicHandshake;
pub use store::{CertificateStore, Earlier, First, LoadNotes, ReadPair, RefusedPair};
pub use tickets::SharedTickets;
pub use upstream::{ClientConfigs, Trust, UpstreamTls, UpstreamTlsError};
