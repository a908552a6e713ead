//! A session's bearer token. The store has only its digest, so a copy of the store opens no session and none of its secrets.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac::{self, HMAC_SHA256, Tag};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::model::random;
use crate::storage::database::keys;

const PREFIX: &str = "gatehouse-session_";
const USER_CHARS: usize = 24;
/// 200 bits.
const SECRET_CHARS: usize = 40;

/// `gatehouse-session_USER_SECRET`
#[derive(Clone)]
pub(super) struct Token {
    pub(super) user: String,
    secret: String,
}

impl Token {
    /// `identity` is the same for all sessions of one user.
    pub(super) fn generate(identity: &str) -> Self {
        let digest = digest(&SHA256, identity.as_bytes());
        Self {
            user: hex::encode(&digest.as_ref()[..USER_CHARS / 2]),
            secret: random::name("", SECRET_CHARS),
        }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (user, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
        let is_plain = |text: &str, length| {
            text.len() == length && text.bytes().all(|it| it.is_ascii_alphanumeric())
        };
        (is_plain(user, USER_CHARS) && is_plain(secret, SECRET_CHARS)).then(|| Self {
            user: user.to_owned(),
            secret: secret.to_owned(),
        })
    }

    pub(super) fn text(&self) -> String {
        format!("{PREFIX}{}_{}", self.user, self.secret)
    }

    /// The key of its session.
    pub(super) fn key(&self) -> String {
        keys::session(&self.user, &URL_SAFE_NO_PAD.encode(self.derive(b"key")))
    }

    /// Ties a session to a password, and gives nothing to guess the password against.
    pub(super) fn fingerprint(&self, password_digest: &[u8]) -> String {
        URL_SAFE_NO_PAD.encode(self.derive(password_digest))
    }

    pub(super) fn encrypt(&self, mut text: Vec<u8>) -> String {
        let nonce = self
            .cipher()
            .seal_in_place_append_tag(Aad::empty(), &mut text);
        let nonce = nonce.expect("the text is far shorter than the cipher's limit");
        URL_SAFE_NO_PAD.encode([&nonce.as_ref()[..], &text].concat())
    }

    pub(super) fn decrypt(&self, encrypted: &str) -> Option<Vec<u8>> {
        let mut bytes = URL_SAFE_NO_PAD.decode(encrypted).ok()?;
        let (nonce, text) = bytes.split_at_mut_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        Some(
            self.cipher()
                .open_in_place(nonce, Aad::empty(), text)
                .ok()?
                .to_vec(),
        )
    }

    fn cipher(&self) -> RandomizedNonceKey {
        RandomizedNonceKey::new(&AES_256_GCM, self.derive(b"cipher").as_ref())
            .expect("the tag has 256 bits")
    }

    fn derive(&self, purpose: &[u8]) -> Tag {
        hmac::sign(
            &hmac::Key::new(HMAC_SHA256, self.secret.as_bytes()),
            purpose,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_token_itself_finds_and_opens_its_session() {
        let [own, other] = ["ann"; 2].map(Token::generate);
        let (parsed, encrypted) = (
            Token::parse(&own.text()).unwrap(),
            own.encrypt(b"refresh".to_vec()),
        );
        assert_eq!(
            (parsed.key(), parsed.decrypt(&encrypted)),
            (own.key(), Some(b"refresh".to_vec()))
        );
        assert_eq!((&other.user, other.decrypt(&encrypted)), (&own.user, None));
        assert!(other.key() != own.key() && !own.key().contains(&own.secret));
        let text = own.text();
        for index in 0..text.len() {
            assert!(Token::parse(&text[..index]).is_none());
            assert!(Token::parse(&format!("{}/{}", &text[..index], &text[index + 1..])).is_none());
        }
    }
}
