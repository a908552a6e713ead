//! The key material that all masters share.

use std::collections::BTreeMap;
use std::fmt;

use agent::component::{Authority, Certificate, Shared};
use agent::layout;
use agent::sha256;
use certificates::issue::{self, Pair, Signer};
use rcgen::{KeyPair, PKCS_RSA_SHA256, PublicKeyData as _, SubjectPublicKeyInfo};
use time::OffsetDateTime;
use zeroize::Zeroizing;

use super::encryption;

/// Three authorities, the key that signs service accounts' tokens, and how secrets are encrypted: checked and complete.
pub(crate) struct Keyring {
    texts: BTreeMap<Shared, Zeroizing<String>>,
    authorities: BTreeMap<Authority, Signer>,
}

/// Never what it holds.
impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyring").finish_non_exhaustive()
    }
}

/// Why there is no keyring, or it does not issue a certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyringError {
    /// Everything that is wrong with what a master holds, by the paths there.
    #[error("{}", .0.join("; "))]
    Unusable(Vec<String>),
    /// The authority for extension API servers signs no servers: whoever trusts it would take them for clients.
    #[error("{0}: the front proxy CA signs only client certificates")]
    NotItsPurpose(String),
    /// The encryption of secrets is not as it was made here.
    #[error(
        "{} was edited outside the provisioner: rotate its key manually",
        layout::shared(Shared::Encryption)
    )]
    NotOurs,
    /// A key or certificate cannot be made.
    #[error("{what}: {error}")]
    Make {
        /// Which.
        what: String,
        /// Why.
        error: rcgen::Error,
    },
}

impl Keyring {
    /// Makes everything anew, for a cluster that has nothing yet.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub(crate) fn make(cluster: &str) -> Result<Self, KeyringError> {
        Self::make_at(cluster, OffsetDateTime::now_utc())
    }

    pub(super) fn make_at(cluster: &str, now: OffsetDateTime) -> Result<Self, KeyringError> {
        let failed = |error| KeyringError::Make {
            what: format!("the keys of {cluster}"),
            error,
        };
        let mut texts = BTreeMap::new();
        for authority in Authority::ALL {
            let Pair { certificate, key } = new_authority(cluster, authority, now)?;
            texts.insert(Shared::AuthorityCertificate(authority), certificate.into());
            texts.insert(Shared::AuthorityKey(authority), key);
        }
        let accounts = new_service_account_key().map_err(failed)?;
        texts.insert(Shared::ServiceAccountKey, accounts.serialize_pem().into());
        texts.insert(
            Shared::ServiceAccountPublic,
            accounts.public_key_pem().into(),
        );
        texts.insert(
            Shared::Encryption,
            encryption::configuration(&[encryption::Key::make(1).map_err(failed)?]),
        );
        Self::of(texts, now)
    }

    /// Takes up what a master holds. Certificates have to fit their keys and be in date, and nothing may lack.
    ///
    /// # Errors
    /// Names everything that is wrong, by its path on masters.
    pub(crate) fn read(parts: &BTreeMap<Shared, String>) -> Result<Self, KeyringError> {
        let texts = parts
            .iter()
            .map(|(shared, text)| (*shared, Zeroizing::new(text.clone())));
        Self::of(texts.collect(), OffsetDateTime::now_utc())
    }

    pub(super) fn of(
        texts: BTreeMap<Shared, Zeroizing<String>>,
        now: OffsetDateTime,
    ) -> Result<Self, KeyringError> {
        let mut faults = Vec::new();
        let mut text = |shared: Shared| {
            let text = texts.get(&shared).map(|text| text.as_str());
            if text.is_none_or(|text| text.trim().is_empty()) {
                faults.push(format!("{} is missing", layout::shared(shared)));
                return None;
            }
            text
        };
        let authorities = Authority::ALL.map(|authority| {
            let certificate = text(Shared::AuthorityCertificate(authority));
            (
                authority,
                certificate.zip(text(Shared::AuthorityKey(authority))),
            )
        });
        let accounts = text(Shared::ServiceAccountKey).zip(text(Shared::ServiceAccountPublic));
        let encryption = text(Shared::Encryption);

        let mut signers = BTreeMap::new();
        for (authority, pair) in authorities {
            let Some((certificate, key)) = pair else {
                continue;
            };
            match Signer::read(certificate, key, now) {
                Ok(signer) => drop(signers.insert(authority, signer)),
                Err(reason) => {
                    let certificate = layout::shared(Shared::AuthorityCertificate(authority));
                    faults.push(format!("{certificate} {reason}"));
                }
            }
        }
        if let Some((key, public)) = accounts
            && !certificates::pem::text_blocks(public)
                .iter()
                .any(|it| is_public_half(key, it))
        {
            faults.push(format!(
                "{} is not the public key of {}",
                layout::shared(Shared::ServiceAccountPublic),
                layout::shared(Shared::ServiceAccountKey)
            ));
        }
        if let Some(Err(reason)) = encryption.map(encryption::check) {
            faults.push(format!("{} {reason}", layout::shared(Shared::Encryption)));
        }
        if !faults.is_empty() {
            return Err(KeyringError::Unusable(faults));
        }
        Ok(Self {
            texts,
            authorities: signers,
        })
    }

    /// The same with other texts in some places.
    pub(super) fn with(
        &self,
        changes: BTreeMap<Shared, Zeroizing<String>>,
    ) -> Result<Self, KeyringError> {
        let mut texts = self.texts.clone();
        texts.extend(changes);
        Self::of(texts, OffsetDateTime::now_utc())
    }

    /// SHA-256 of each part, as hosts say it of their files.
    #[must_use]
    pub(crate) fn sums(&self) -> BTreeMap<Shared, String> {
        let texts = self.texts.iter();
        texts.map(|(it, text)| (*it, sha256::of(text))).collect()
    }

    /// What stands in the file of this part.
    #[must_use]
    pub(crate) fn text(&self, shared: Shared) -> &str {
        self.texts.get(&shared).map_or("", |text| text.as_str())
    }

    /// Issues a certificate, with a key made for it.
    ///
    /// # Errors
    /// A name is none, or the front proxy's authority is to sign a server.
    pub(crate) fn issue(&self, wanted: &Certificate) -> Result<Pair, KeyringError> {
        self.issue_at(wanted, OffsetDateTime::now_utc())
    }

    pub(super) fn issue_at(
        &self,
        wanted: &Certificate,
        now: OffsetDateTime,
    ) -> Result<Pair, KeyringError> {
        if wanted.server && wanted.authority == Authority::FrontProxy {
            return Err(KeyringError::NotItsPurpose(wanted.stem.clone()));
        }
        let subject = wanted.subject();
        let signer = &self.authorities[&wanted.authority];
        let issued = if wanted.is_long_lived {
            signer.issue_long_lived(&subject, now)
        } else {
            signer.issue(&subject, now)
        };
        issued.map_err(|error| KeyringError::Make {
            what: wanted.stem.clone(),
            error,
        })
    }
}

pub(super) fn new_authority(
    cluster: &str,
    authority: Authority,
    now: OffsetDateTime,
) -> Result<Pair, KeyringError> {
    let name = match authority {
        Authority::Cluster => "cluster authority",
        Authority::Etcd => "etcd authority",
        Authority::FrontProxy => "front proxy authority",
    };
    issue::authority(cluster, name, now).map_err(|error| KeyringError::Make {
        what: format!("the {name} of {cluster}"),
        error,
    })
}

/// RS256 is what every verifier of tokens supports (OpenID Connect Discovery 1.0, section 3), also outside the cluster.
pub(super) fn new_service_account_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_RSA_SHA256)
}

/// Of the first key in each text.
pub(super) fn is_public_half(key: &str, public: &str) -> bool {
    let (Ok(key), Ok(public)) = (
        KeyPair::from_pem(key),
        SubjectPublicKeyInfo::from_pem(public),
    ) else {
        return false;
    };
    key.subject_public_key_info() == public.subject_public_key_info()
}
