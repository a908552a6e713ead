//! What a load reports besides the certificates.

use std::path::PathBuf;

use certificates::CertificateError;

use crate::tls::choice::Conflict;
use crate::tls::error::{CertificateErrors, Warning};

/// What there is to say of a load beside the certificates.
#[derive(Debug, Default)]
pub struct LoadNotes {
    /// What is served all the same, or is no certificate.
    pub warnings: Vec<Warning>,
    /// Pairs that are not taken as they are.
    pub refused: Vec<RefusedPair>,
    /// Pairs that were taken as they are.
    pub read: Vec<ReadPair>,
    /// Every folder that was looked into, beside the directory.
    pub folders: Vec<PathBuf>,
}

/// A pair that is not taken as it is.
#[derive(Debug)]
pub struct RefusedPair {
    /// What it is called.
    pub name: String,
    /// Everything that is wrong with its files.
    pub errors: Vec<CertificateError>,
    /// Whether what was last good of it is served.
    pub stays: bool,
    /// Its only fault is a name that another pair holds: it serves its other names.
    pub partly: bool,
}

/// Where a pair was read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadPair {
    /// What it is called.
    pub name: String,
    /// The file of the chain.
    pub chain: PathBuf,
    /// The file of the key.
    pub key: PathBuf,
    /// Tells its content.
    pub digest: [u8; 32],
}

impl LoadNotes {
    pub(super) fn add_conflict(&mut self, conflict: Conflict<'_>) {
        let error = CertificateError {
            file: conflict.challenger.file().into(),
            problem: conflict.problem,
        };
        let pair = conflict.challenger.pair();
        if let Some(refused) = self.refused.iter_mut().find(|it| it.name == pair) {
            return refused.errors.push(error);
        }
        self.read.retain(|it| it.name != pair);
        self.refused.push(RefusedPair {
            name: pair.to_owned(),
            errors: vec![error],
            stays: false,
            partly: true,
        });
    }

    pub(super) fn into_errors(self) -> CertificateErrors {
        let errors = self.refused.into_iter().flat_map(|pair| pair.errors);
        let mut errors: Vec<_> = errors.collect();
        errors.sort_by(|a, b| a.file.cmp(&b.file));
        CertificateErrors(errors)
    }
}
