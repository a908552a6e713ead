//! A cluster's order, as its masters store it for a broker that has lost the record.
//!
//! The tenant of a single host is root on its master, so the order is encrypted and authenticated. Its key is derived from the
//! oldest key in `backups.key`: a rotation only adds keys to that file, so every backup of the platform can open every order.
//! The text is `TIME BASE64`. The time is readable so that a restore can skip old orders, and it is authenticated too.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::database;
use super::key::Key;
use crate::model::clock::Millis;
use crate::model::record::Cluster;

/// Separates the derived key from any other use of the backup key, and names the format.
const PURPOSE: &[u8] = b"gatehouse sealed order 1";

/// An order that a broker of this platform has sealed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OpenedOrder {
    pub(crate) sealed_at: Millis,
    pub(crate) cluster: Cluster,
}

/// When a text claims to have been sealed. Only [`open`] verifies that.
#[must_use]
pub fn claimed_time(sealed: &str) -> Option<Millis> {
    sealed.split(' ').next()?.parse().ok()
}

pub(crate) fn seal(key: &Key, cluster: &Cluster, now: Millis) -> String {
    let oldest = key.secrets().next().expect("a key file has a key");
    let time = now.to_string();
    let mut nonce = [0; NONCE_LEN];
    aws_lc_rs::rand::fill(&mut nonce).expect("AWS-LC aborts if the system has no random numbers");
    let mut data = database::encode(cluster);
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
    let cluster = key.secrets().find_map(|secret| {
        let mut data = data.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let plaintext = cipher(secret)
            .open_in_place(nonce, Aad::from(time), &mut data)
            .ok()?;
        database::decode_value("order", plaintext).ok()
    })?;
    Some(OpenedOrder {
        sealed_at: time.parse().ok()?,
        cluster,
    })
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

    #[test]
    fn a_backup_from_before_a_rotation_opens_an_order_and_nobody_can_change_one() {
        let keys = [(); 3].map(|()| age::pq::Identity::generate().to_string());
        let [first, second, foreign] = keys.each_ref().map(|key| key.expose_secret());
        let cluster = fixtures::running();
        let sealed = seal(&key_of(&[second, RETIRED, first]), &cluster, 1000);
        let restored = key_of(&[first]);
        let opened = open(&restored, &sealed).unwrap();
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
