//! The secrets behind QUIC's stateless resets.
//!
//! Routers with a route registry share the secrets of their session tickets, and use those, so that the router which takes over
//! a virtual address can reset its clients. A router without them uses a secret of its own, which survives a crash.

use std::path::Path;

use aws_lc_rs::hmac;

use crate::quic::ResetSecrets;
use crate::system::state_files::write_private;
use crate::tls::SharedTickets;

/// The number of the router's own secret. The others are derived from the tickets' epochs.
const OWN_NUMBER: u8 = 0;

pub(super) struct RouterResetSecrets {
    own: [u8; 32],
    tickets: Option<SharedTickets>,
}

impl RouterResetSecrets {
    pub(super) fn load(state: &Path, tickets: Option<SharedTickets>) -> Self {
        let file = state.join("quic-reset.key");
        let stored = std::fs::read(&file)
            .ok()
            .and_then(|it| <[u8; 32]>::try_from(it).ok());
        let own = stored.unwrap_or_else(|| {
            if file.exists() {
                tracing::warn!(file = %file.display(), "the key for QUIC resets is unreadable, and is replaced");
            }
            let mut secret = [0; 32];
            aws_lc_rs::rand::fill(&mut secret).expect("AWS-LC aborts without random numbers");
            if let Err(error) = write_private(&file, &secret) {
                tracing::warn!(file = %file.display(), %error, "cannot store the key for QUIC resets: after a crash, HTTP/3 clients wait for their timeout");
            }
            secret
        });
        Self { own, tickets }
    }
}

impl ResetSecrets for RouterResetSecrets {
    fn current_number(&self) -> u8 {
        let epoch = self.tickets.as_ref().and_then(SharedTickets::epoch);
        epoch.map_or(OWN_NUMBER, number_of)
    }

    fn key(&self, number: u8) -> hmac::Key {
        let shared = self
            .tickets
            .as_ref()
            .and_then(|it| it.secret(|epoch| number_of(epoch) == number));
        hmac::Key::new(hmac::HMAC_SHA256, &shared.unwrap_or(self.own))
    }
}

fn number_of(epoch: u64) -> u8 {
    OWN_NUMBER + 1 + (epoch % 255) as u8
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use registry::record::{TicketEpoch, TicketSecrets};

    use super::*;

    fn sign(secrets: &RouterResetSecrets, number: u8) -> Vec<u8> {
        hmac::sign(&secrets.key(number), b"").as_ref().to_vec()
    }

    #[test]
    fn the_reset_secret_of_the_first_start_is_kept() {
        let parent = tempfile::tempdir().unwrap();
        let load = || RouterResetSecrets::load(&parent.path().join("state"), None);
        assert_eq!(sign(&load(), OWN_NUMBER), sign(&load(), OWN_NUMBER));
    }

    #[test]
    fn another_router_has_the_secret_of_a_connection_from_before_the_last_rotation() {
        let parent = tempfile::tempdir().unwrap();
        let router = |name: &str, first_epoch: u64| {
            let epochs = (first_epoch..first_epoch + 3).map(|epoch| TicketEpoch {
                epoch,
                secret: format!("{epoch:064x}"),
            });
            let tickets = SharedTickets::new(Duration::from_secs(3600));
            tickets
                .install(&TicketSecrets {
                    epochs: epochs.collect(),
                })
                .unwrap();
            RouterResetSecrets::load(&parent.path().join(name), Some(tickets))
        };
        let failed = router("failed", 253);
        let standby = router("standby", 254);
        let number = failed.current_number();
        assert_eq!(sign(&failed, number), sign(&standby, number));
        assert_ne!(sign(&failed, OWN_NUMBER), sign(&standby, OWN_NUMBER));
    }
}
