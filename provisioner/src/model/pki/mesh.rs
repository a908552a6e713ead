//! Authorities of the service mesh: an anchor, which every proxy trusts for ten years, and below it an issuer, which signs the
//! proxies' certificates and lasts a year.

use certificates::issue::{self, Pair, Signer};
use time::OffsetDateTime;
use zeroize::Zeroizing;

use super::rotation::{self, Step, is_newest_first, pairs, texts};

/// The anchors. The first one signs issuers, all of them are trusted.
#[derive(Debug)]
pub(crate) struct Anchors(Vec<Pair>);

impl Anchors {
    /// A first one, for this cluster.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub(crate) fn make(cluster: &str) -> Result<Self, String> {
        new_anchor(cluster).map(|it| Self(vec![it]))
    }

    /// Those of two files. `None`: there are none.
    #[must_use]
    pub(crate) fn read(certificates: &str, keys: &str) -> Option<Self> {
        let pairs = pairs(certificates, keys);
        (!pairs.is_empty()).then_some(Self(pairs))
    }

    /// After a step towards a new one. The old one stays trusted until the next time: proxies have certificates by it, and nobody
    /// tells when the last of them has begun anew.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub(crate) fn after(mut self, step: Step, cluster: &str) -> Result<Self, String> {
        let is_newest_first = is_newest_first(&self.0);
        match step {
            Step::Forget => return Ok(self),
            Step::Trust if is_newest_first => self.0.truncate(1),
            Step::Trust | Step::Use => {}
        }
        rotation::after(step, self.0, is_newest_first, || new_anchor(cluster)).map(Self)
    }

    /// Their certificates, and their keys.
    #[must_use]
    pub(crate) fn texts(&self) -> [Zeroizing<String>; 2] {
        texts(&self.0)
    }

    /// A new issuer.
    ///
    /// # Errors
    /// The anchor has ended or is damaged.
    pub(crate) fn issuer(&self) -> Result<Pair, String> {
        let now = OffsetDateTime::now_utc();
        let [certificates, keys] = self.texts();
        let signer = Signer::read(&certificates, &keys, now)?;
        let issuer = signer.issue_authority(agent::renewal::mesh::ISSUER_NAME, now);
        issuer.map_err(|error| error.to_string())
    }
}

fn new_anchor(cluster: &str) -> Result<Pair, String> {
    let anchor = issue::root(cluster, "service mesh anchor", OffsetDateTime::now_utc());
    anchor.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use certificates::pem;
    use x509_parser::prelude::{FromDer as _, X509Certificate};

    use super::*;

    fn signed_by(anchors: &Anchors, issuer: &Pair) -> Vec<bool> {
        let issuer = pem::certificates(issuer.certificate.as_bytes()).unwrap();
        let (_, issuer) = X509Certificate::from_der(&issuer[0]).unwrap();
        assert!(issuer.is_ca());
        let anchors = pem::certificates(anchors.texts()[0].as_bytes()).unwrap();
        let signed = anchors.iter().map(|it| {
            let (_, anchor) = X509Certificate::from_der(it).unwrap();
            issuer.verify_signature(Some(anchor.public_key())).is_ok()
        });
        signed.collect()
    }

    #[test]
    fn whoever_trusts_what_was_there_before_a_step_trusts_the_issuer_after_it() {
        let mut anchors = Anchors::make("acme").unwrap();
        for (step, signs) in [
            (Step::Forget, &[true][..]),
            (Step::Trust, &[true, false]),
            (Step::Use, &[true, false]),
            // The next time: who began since then trusts both of these.
            (Step::Trust, &[true, false]),
        ] {
            let [certificates, keys] = anchors.texts();
            let before = Anchors::read(&certificates, &keys).unwrap();
            anchors = anchors.after(step, "acme").unwrap();
            let issuer = anchors.issuer().unwrap();
            assert_eq!(signed_by(&anchors, &issuer), signs, "{step:?}");
            assert!(signed_by(&before, &issuer).contains(&true), "{step:?}");
        }
    }
}
