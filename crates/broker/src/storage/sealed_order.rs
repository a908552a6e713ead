//! A cluster's order, as its masters store it for a broker that has lost the record.
//!
//! The tenant of a single host is root on its master, so the order is encrypted and authenticated. Its key is derived from the
//! oldest key in `backups.key`: a rotation only adds keys to that file, so every backup of the platform can open every order.
//! The text is `TIME BASE64`. The time is readable so that a restore can skip old orders, and it is authenticated too.
//!
//! Whoever once had the oldest key can make such a text. The nonce is therefore an HMAC of the time and the plaintext under the newest
//! key, and an order is *proven* only if a key that is not retired has encrypted it or yields its nonce. Release 0.3.0 wrote the
//! same format with a random nonce, so each release opens the other's orders.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::database;
use super::key::Key;
use crate::model::clock::Millis;
use crate::model::record::Cluster;

/// Separates the derived key from any other use of the backup key, and names the format.
const PURPOSE: &[u8] = b"gatehouse sealed order 1";
const NONCE_PURPOSE: &[u8] = b"gatehouse sealed order nonce 1";
/// The field beside the record that has [`OpenedOrder::secrets_serial`].
const SECRETS_SERIAL: &str = "secrets_serial";

/// An order that a broker of this platform has sealed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OpenedOrder {
    pub(crate) sealed_at: Millis,
    pub(crate) cluster: Cluster,
    /// The serial of the platform's secrets at that time; zero if the order does not say.
    pub(crate) secrets_serial: u64,
    /// Whether it took a key that is not retired to seal it.
    pub(crate) is_proven: bool,
}

/// When a text claims to have been sealed. Only [`open`] verifies that.
#[must_use]
pub fn claimed_time(sealed: &str) -> Option<Millis> {
    sealed.split(' ').next()?.parse().ok()
}

/// The name under which an operator confirms exactly this text.
pub(crate) fn id(sealed: &str) -> String {
    let digest = digest(&SHA256, sealed.trim_end().as_bytes());
    hex::encode(&digest.as_ref()[..10])
}

pub(crate) fn seal(key: &Key, cluster: &Cluster, secrets_serial: u64, now: Millis) -> String {
    let oldest = key.secrets().next().expect("a key file has a key");
    let newest = key.active_secrets().next().expect("a key file has a key");
    let time = now.to_string();
    let mut envelope: Value =
        serde_json::from_slice(&database::encode_cluster(cluster)).expect("a record is JSON");
    envelope[SECRETS_SERIAL] = secrets_serial.into();
    let mut data = envelope.to_string().into_bytes();
    let nonce = derive_nonce(newest, &time, &data);
    cipher(oldest)
        .seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(&time),
            &mut data,
        )
        .expect("a record is far below the length limit of AES-GCM");
    format!("{time} {}", STANDARD.encode([&nonce[..], &data].concat()))
}

/// `None` if the text is damaged or forged, or was sealed by another platform or in a newer format of the records.
pub(crate) fn open(key: &Key, sealed: &str) -> Option<OpenedOrder> {
    let (time, encoded) = sealed.trim_end().split_once(' ')?;
    let bytes = STANDARD.decode(encoded).ok()?;
    let (nonce, data) = bytes.split_first_chunk::<NONCE_LEN>()?;
    let (opener, plaintext) = key.secrets().find_map(|secret| {
        let mut data = data.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let plaintext = cipher(secret).open_in_place(nonce, Aad::from(time), &mut data);
        Some((secret, plaintext.ok()?.to_vec()))
    })?;
    let proves = |secret: &str| {
        secret == opener
            || verify_slices_are_equal(&derive_nonce(secret, time, &plaintext), nonce).is_ok()
    };
    let envelope: Value = serde_json::from_slice(&plaintext).ok()?;
    Some(OpenedOrder {
        sealed_at: time.parse().ok()?,
        cluster: database::decode_value("order", &plaintext).ok()?,
        secrets_serial: envelope[SECRETS_SERIAL].as_u64().unwrap_or(0),
        is_proven: key.active_secrets().any(proves),
    })
}

/// A nonce repeats only with the same time and plaintext, and then so does the whole text.
fn derive_nonce(secret: &str, time: &str, plaintext: &[u8]) -> [u8; NONCE_LEN] {
    let tag = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
        &[NONCE_PURPOSE, time.as_bytes(), plaintext].join(&b' '),
    );
    let nonce = tag.as_ref().first_chunk();
    *nonce.expect("SHA-256 is longer than a nonce")
}

fn cipher(secret: &str) -> LessSafeKey {
    let derived = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
        PURPOSE,
    );
    let key = UnboundKey::new(&AES_256_GCM, derived.as_ref());
    LessSafeKey::new(key.expect("SHA-256 has the length of an AES-256 key"))
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret as _;

    use super::*;
    use crate::fixtures;
    use crate::storage::key::RETIRED;
    use crate::storage::key::tests::load;

    fn key_of(lines: &[&str]) -> Key {
        load(lines).unwrap()
    }

    /// As release 0.3.0 sealed an order.
    fn seal_with_any_nonce(secret: &str, cluster: &Cluster) -> String {
        let (nonce, mut data) = ([3; NONCE_LEN], database::encode(cluster));
        cipher(secret)
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from("5"),
                &mut data,
            )
            .unwrap();
        format!("5 {}", STANDARD.encode([&nonce[..], &data].concat()))
    }

    #[test]
    fn only_a_key_that_is_not_retired_proves_an_order() {
        let keys = [(); 3].map(|()| age::pq::Identity::generate().to_string());
        let [first, second, third] = keys.each_ref().map(|key| key.expose_secret());
        let cluster = fixtures::running();
        let files = [
            key_of(&[first]),
            key_of(&[second, RETIRED, first]),
            key_of(&[third, RETIRED, second, first]),
        ];
        let proofs = |sealed: String| {
            files
                .each_ref()
                .map(|key| open(key, &sealed).unwrap().is_proven)
        };
        assert_eq!(
            proofs(seal_with_any_nonce(first, &cluster)),
            [true, false, false]
        );
        assert_eq!(
            proofs(seal(&files[0], &cluster, 0, 5)),
            [true, false, false]
        );
        assert_eq!(proofs(seal(&files[1], &cluster, 0, 5)), [true, true, false]);
        assert_eq!(proofs(seal(&files[2], &cluster, 0, 5)), [true, false, true]);
    }

    #[test]
    fn a_backup_from_before_a_rotation_opens_an_order_and_nobody_can_change_one() {
        let keys = [(); 3].map(|()| age::pq::Identity::generate().to_string());
        let [first, second, foreign] = keys.each_ref().map(|key| key.expose_secret());
        let cluster = fixtures::running();
        let sealed = seal(&key_of(&[second, RETIRED, first]), &cluster, 7, 1000);
        let restored = key_of(&[first]);
        let opened = open(&restored, &sealed).unwrap();
        assert_eq!(opened.secrets_serial, 7);
        assert_eq!((opened.sealed_at, opened.cluster), (1000, cluster));
        assert_eq!(claimed_time(&sealed), Some(1000));
        assert_eq!(open(&key_of(&[foreign]), &sealed), None);
        for index in (0..sealed.len()).step_by(97).chain(0..30) {
            let mut changed = sealed.clone().into_bytes();
            changed[index] = if changed[index] == b'7' { b'8' } else { b'7' };
            assert_eq!(
                open(&restored, str::from_utf8(&changed).unwrap()),
                None,
                "byte {index}"
            );
            assert_eq!(open(&restored, &sealed[..index]), None, "{index} bytes");
        }
    }
}
