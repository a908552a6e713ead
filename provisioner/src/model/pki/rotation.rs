//! New authorities, and new keys for secrets and for service accounts, while everything goes on.
//!
//! ```text
//! [old] --Trust--> [old, new] --Use--> [new, old] --Forget--> [new]
//! ```
//!
//! The first one signs or encrypts, all of them are trusted. Hosts that are one step apart understand each other, so each
//! step may reach them one by one. Where a cluster is stands in its own files: a step that was cut off is repeated.

use std::collections::BTreeMap;

use agent::component::{Authority, Shared};
use agent::sha256;
use certificates::issue::Pair;
use certificates::pem;
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use zeroize::Zeroizing;

use super::encryption::{self, Key};
use super::keyring::{
    Keyring, KeyringError, is_public_half, new_authority, new_service_account_key,
};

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
pub(crate) fn after<T, E>(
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

/// Starts the line of the public keys' file that has the SHA-256 of the cluster's first service account key.
const FIRST_KEY: &str = "# first key: ";

/// The SHA-256 of the first service account key, if the file of the public keys says that it was replaced.
pub(crate) fn first_service_account_key(public_keys: &str) -> Option<&str> {
    public_keys.lines().next()?.strip_prefix(FIRST_KEY)
}

/// The keyring after a step towards a new key that signs service account tokens. Public keys are listed oldest first.
///
/// # Errors
/// If a key cannot be made.
pub(crate) fn service_accounts(keyring: &Keyring, step: Step) -> Result<Keyring, KeyringError> {
    let [private, public] =
        [Shared::ServiceAccountKey, Shared::ServiceAccountPublic].map(|it| keyring.text(it));
    let first =
        first_service_account_key(public).map_or_else(|| sha256::of(private), str::to_owned);
    let block = |it: &str| format!("{}\n", it[it.find("-----BEGIN").unwrap_or(0)..].trim_end());
    let mut publics = Vec::from_iter(pem::text_blocks(public).into_iter().map(block));
    let keys = Vec::from_iter(
        pem::text_blocks(private)
            .into_iter()
            .map(|it| Zeroizing::new(block(it))),
    );
    let is_newest_first = keys
        .first()
        .zip(publics.last())
        .is_some_and(|(key, it)| is_public_half(key, it));
    let keys = after(step, keys, is_newest_first, || {
        let key = new_service_account_key().map_err(|error| KeyringError::Make {
            what: "a key for service accounts".to_owned(),
            error,
        })?;
        publics.push(key.public_key_pem());
        Ok(Zeroizing::new(key.serialize_pem()))
    })?;
    publics.retain(|public| keys.iter().any(|key| is_public_half(key, public)));
    let private = Zeroizing::new(keys.iter().map(|it| it.as_str()).collect());
    let public = format!("{FIRST_KEY}{first}\n{}", publics.concat());
    keyring.with(
        [
            (Shared::ServiceAccountKey, private),
            (Shared::ServiceAccountPublic, public.into()),
        ]
        .into(),
    )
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
            is_long_lived: false,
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

    #[test]
    fn a_service_account_key_signs_only_while_it_is_trusted_and_the_first_is_remembered() {
        let mut keyring = Keyring::make("acme-7").unwrap();
        let first = keyring.text(Shared::ServiceAccountKey).to_owned();
        let verifies = |keyring: &Keyring, key: &str| {
            let publics = pem::text_blocks(keyring.text(Shared::ServiceAccountPublic));
            publics.iter().any(|it| is_public_half(key, it))
        };
        for step in [STEPS, STEPS].concat() {
            let next = service_accounts(&keyring, step).unwrap();
            assert_eq!(next.sums(), service_accounts(&next, step).unwrap().sums());
            assert!(
                verifies(&keyring, next.text(Shared::ServiceAccountKey)),
                "{step:?}"
            );
            assert!(
                verifies(&next, keyring.text(Shared::ServiceAccountKey)),
                "{step:?}"
            );
            keyring = next;
        }
        assert!(!verifies(&keyring, &first));
        let public = keyring.text(Shared::ServiceAccountPublic);
        assert_eq!(first_service_account_key(public), Some(&*sha256::of(first)));
    }
}
