//! Stateless resets, which tell a client that its connection is gone (RFC 9000, section 10.3).
//!
//! Whoever receives the client's packets next must be able to compute the token: this router after a crash, or another one
//! after a failover. Nobody else may, because a router sends the token to anyone who shows it a connection ID that it does
//! not know (section 21.11). So the token depends on the address to which the client sends, and on a secret that the
//! connection ID names.

use std::cell::Cell;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use aws_lc_rs::hmac;
use quinn_proto::crypto::{CryptoError, HmacKey};

use super::steering::secret_number;

thread_local! {
    /// quinn passes only the connection ID to the key, so each call that may compute a token sets this first.
    static LOCAL_ADDRESS: Cell<Option<IpAddr>> = const { Cell::new(None) };
}

/// The secrets behind reset tokens, by number.
pub(crate) trait ResetSecrets: Send + Sync {
    /// The number of the secret for new connection IDs.
    fn current_number(&self) -> u8;
    /// An unknown number gives some other secret, whose tokens the client ignores.
    fn key(&self, number: u8) -> hmac::Key;
}

/// Computes the tokens of one port.
pub(super) struct ResetKey {
    pub(super) secrets: Arc<dyn ResetSecrets>,
    pub(super) port: u16,
}

/// Names the address of the connection that this thread passes to quinn's endpoint next.
pub(super) fn set_local_address(address: Option<IpAddr>) {
    LOCAL_ADDRESS.set(address);
}

impl HmacKey for ResetKey {
    fn sign(&self, connection_id: &[u8], signature: &mut [u8]) {
        let address = match LOCAL_ADDRESS.get() {
            Some(IpAddr::V4(address)) => address.to_ipv6_mapped(),
            Some(IpAddr::V6(address)) => address,
            None => Ipv6Addr::UNSPECIFIED,
        };
        let message = [
            b"gatehouse stateless reset v1",
            &address.octets()[..],
            &self.port.to_be_bytes(),
            connection_id,
        ]
        .concat();
        let key = self.secrets.key(secret_number(connection_id));
        signature.copy_from_slice(hmac::sign(&key, &message).as_ref());
    }

    fn signature_len(&self) -> usize {
        hmac::HMAC_SHA256.digest_algorithm().output_len()
    }

    /// quinn compares tokens by itself.
    fn verify(&self, _: &[u8], _: &[u8]) -> Result<(), CryptoError> {
        Err(CryptoError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Numbered;

    impl ResetSecrets for Numbered {
        fn current_number(&self) -> u8 {
            0
        }

        fn key(&self, number: u8) -> hmac::Key {
            hmac::Key::new(hmac::HMAC_SHA256, &[number])
        }
    }

    #[test]
    fn another_address_or_port_does_not_reveal_a_token() {
        let token = |address: [u8; 4], port| {
            set_local_address(Some(address.into()));
            let mut token = [0; 32];
            ResetKey {
                secrets: Arc::new(Numbered),
                port,
            }
            .sign(&[7; 12], &mut token);
            token
        };
        assert_eq!(token([192, 0, 2, 1], 443), token([192, 0, 2, 1], 443));
        assert_ne!(token([192, 0, 2, 1], 443), token([192, 0, 2, 2], 443));
        assert_ne!(token([192, 0, 2, 1], 443), token([192, 0, 2, 1], 8443));
    }
}
