//! New authorities, and a new key for secrets, while everything goes on.
//!
//! ```text
//! [old] --Trust--> [old, new] --Use--> [new, old] --Forget--> [new]
//! ```
//!
//! The first one signs or encrypts, all of them are trusted. Hosts that are one step apart understand each other, so each
//! step may reach them one by one. Where a cluster is stands in its own files: a step that was cut off is repeated.

use std::collections::BTreeMap;

use agent::component::{Authority, Shared};
use certificates::issue::Pair;
use certificates::pem;
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use zeroize::Zeroizing;

use super::encryption::{self, Key};
use super::keyring::{Keyring, KeyringError, new_authority};

/// A step from the old to the new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The new one is made, and trusted beside the old one.
    Trust,
    /// The new one signs or encrypts.
    Use,
    /// The old one is forgotten.
    Forget,
}

/// What a list becomes. Whoever has gone further already stays there.
pub(super) fn after<T, E>(
    step: Step,
    mut items: Vec<T>,
    is_newest_first: bool,
    make: impl FnOnce() -> Result<T, E>,
) -> Result<Vec<T>, E> {
    match (step, items.len()) {
        (Step::Trust, 1) => items.push(make()?),
        (Step::Use, 2) if !is_newest_first => items.reverse(),
        (Step::Forget, 2) if is_newest_first => items.truncate(1),
        _ => {}
    }
    Ok(items)
}

/// The keyring after a step towards new authorities for this cluster.
///
/// # Errors
/// A key cannot be made.
pub(crate) fn authorities(
    keyring: &Keyring,
    step: Step,
    cluster: &str,
) -> Result<Keyring, KeyringError> {
    let mut changes = BTreeMap::new();
    for authority in Authority::ALL {
        let places = [
            Shared::AuthorityCertificate(authority),
            Shared::AuthorityKey(authority),
        ];
        let [certificates, keys] = places.map(|it| keyring.text(it));
        let pairs = pairs(certificates, keys);
        let is_newest_first = is_newest_first(&pairs);
        let pairs = after(step, pairs, is_newest_first, || {
            new_authority(cluster, authority, OffsetDateTime::now_utc())
        })?;
        changes.extend(places.into_iter().zip(texts(&pairs)));
    }
    keyring.with(changes)
}

/// Certificates of one file with their keys of the other, in their order.
pub(super) fn pairs(certificates: &str, keys: &str) -> Vec<Pair> {
    let [certificates, keys] = [certificates, keys].map(pem::text_blocks);
    let keys = keys.into_iter().filter(|it| it.contains("PRIVATE KEY"));
    let pairs = certificates.into_iter().zip(keys).map(|(it, key)| Pair {
        certificate: it.to_owned(),
        key: key.to_owned().into(),
    });
    pairs.collect()
}

/// The two files that [`pairs`] reads.
pub(super) fn texts(pairs: &[Pair]) -> [Zeroizing<String>; 2] {
    let texts: [fn(&Pair) -> &str; 2] = [|it| &it.certificate, |it| &it.key];
    texts.map(|text| {
        let lines = pairs.iter().flat_map(|it| [text(it).trim_end(), "\n"]);
        Zeroizing::new(lines.collect())
    })
}

pub(super) fn is_newest_first(pairs: &[Pair]) -> bool {
    let begins: Vec<i64> = pairs.iter().map(begins).collect();
    begins.is_sorted_by(|a, b| a > b)
}

/// Seconds since 1970 from which on a certificate is valid.
fn begins(pair: &Pair) -> i64 {
    let found = pem::certificates(pair.certificate.as_bytes()).unwrap_or_default();
    let parsed = found.first().map(|it| X509Certificate::from_der(it));
    parsed.and_then(Result::ok).map_or(0, |(_, it)| {
        let validity = it.validity();
        validity.not_before.timestamp()
    })
}

/// The keyring after a step towards a new key that encrypts secrets.
///
/// # Errors
/// A key cannot be made, or somebody has written the configuration by hand.
pub(crate) fn encryption(keyring: &Keyring, step: Step) -> Result<Keyring, KeyringError> {
    let keys = keys(keyring)?;
    let numbers: Vec<u32> = keys.iter().map(Key::number).collect();
    let next = numbers.iter().max().map_or(1, |it| it + 1);
    let keys = after(step, keys, numbers.is_sorted_by(|a, b| a > b), || {
        Key::make(next).map_err(|error| KeyringError::Make {
            what: "an encryption key for secrets".to_owned(),
            error,
        })
    })?;
    keyring.with([(Shared::Encryption, encryption::configuration(&keys))].into())
}

/// Names of the keys that decrypt secrets. The first one encrypts them.
///
/// # Errors
/// As [`encryption`].
pub(crate) fn encryption_keys(keyring: &Keyring) -> Result<Vec<String>, KeyringError> {
    Ok(keys(keyring)?.into_iter().map(|it| it.name).collect())
}

fn keys(keyring: &Keyring) -> Result<Vec<Key>, KeyringError> {
    let keys = encryption::keys(keyring.text(Shared::Encryption));
    keys.ok_or(KeyringError::NotOurs)
}

#[cfg(test)]
mod tests {
    use agent::component::Certificate;
    use time::Duration;

    use super::*;

    const STEPS: [Step; 3] = [Step::Trust, Step::Use, Step::Forget];

    fn trusts(keyring: &Keyring, pair: &Pair) -> bool {
        let ca = keyring.text(Shared::AuthorityCertificate(Authority::Cluster));
        let leaf = pem::certificates(pair.certificate.as_bytes()).unwrap();
        let (_, leaf) = X509Certificate::from_der(&leaf[0]).unwrap();
        pem::certificates(ca.as_bytes()).unwrap().iter().any(|it| {
            let (_, ca) = X509Certificate::from_der(it).unwrap();
            leaf.verify_signature(Some(ca.public_key())).is_ok()
        })
    }

    #[test]
    fn hosts_that_are_one_step_apart_understand_each_other_and_steps_can_be_repeated() {
        let leaf = Certificate {
            stem: "/etc/kubernetes/pki/apiserver".to_owned(),
            authority: Authority::Cluster,
            common_name: "kube-apiserver".to_owned(),
            organization: None,
            names: vec!["10.0.7.11".to_owned()],
            server: true,
            client: true,
            owner: None,
        };
        let began = OffsetDateTime::now_utc() - Duration::days(900);
        let first = Keyring::make_at("acme-7", began).unwrap();
        let mut states = vec![first];
        for step in STEPS {
            let before = states.last().unwrap();
            let after = encryption(&authorities(before, step, "acme-7").unwrap(), step).unwrap();
            let again = encryption(&authorities(&after, step, "acme-7").unwrap(), step).unwrap();
            assert_eq!(after.sums(), again.sums(), "{step:?} is done once");
            let (old, new) = (before.issue(&leaf).unwrap(), after.issue(&leaf).unwrap());
            assert!(trusts(before, &new) && trusts(&after, &old), "{step:?}");
            let [had, has] = [before, &after].map(|it| encryption_keys(it).unwrap());
            assert!(had.contains(&has[0]) && has.contains(&had[0]), "{step:?}");
            states.push(after);
        }
        let [first, .., last] = &states[..] else {
            unreachable!("there are four");
        };
        assert!(!trusts(last, &first.issue(&leaf).unwrap()));
        assert_eq!(encryption_keys(last).unwrap(), ["key-2"]);
        // Nothing to go on with is nothing to do.
        for step in [Step::Use, Step::Forget] {
            let same = authorities(last, step, "acme-7").unwrap();
            assert_eq!(same.sums(), last.sums());
        }
    }

    #[test]
    fn what_somebody_has_written_by_hand_stays_as_it_is() {
        let keyring = Keyring::make("acme-7").unwrap();
        let text = keyring.text(Shared::Encryption);
        let by_hand = text.replace("\"secrets\"", "\"secrets\", \"configmaps\"");
        let keyring = keyring.with([(Shared::Encryption, by_hand.into())].into());
        let refused = encryption(&keyring.unwrap(), Step::Trust).unwrap_err();
        assert!(
            refused.to_string().contains("rotate its key manually"),
            "{refused}"
        );
    }
}
