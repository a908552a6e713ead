//! Opens and closes SSH as [`Recovery`](crate::recovery::Recovery) decides.

use std::time::{Duration, Instant};

use config::guard::SshRecovery;

use super::Guard;
use crate::policy::inbound::within;
use crate::sockets;
use crate::status::RECOVERING;

impl Guard {
    fn recovery_settings(&self) -> Option<&SshRecovery> {
        self.config.inbound.as_ref()?.ssh_recovery.as_ref()
    }

    /// The servers to probe.
    #[must_use]
    pub fn probed_servers(&self) -> Vec<String> {
        self.recovery_settings()
            .map(|it| it.probe.clone())
            .unwrap_or_default()
    }

    /// Records the result of a probe, and returns the time until the next one.
    pub fn record_probe(&mut self, is_reachable: bool) -> Duration {
        self.recovery.probed(is_reachable, Instant::now())
    }

    /// Whether the policy should open SSH to every source.
    pub(super) fn is_recovering(&self) -> bool {
        self.recovery_settings()
            .is_some_and(|it| self.recovery.is_open(it.idle, Instant::now()))
    }

    /// Looks for a connection from a listed source, and opens or closes SSH. After a failure, the next call tries again.
    pub fn follow_recovery(&mut self) {
        let (Some(inbound), Some(settings)) = (&self.policy.inbound, self.recovery_settings())
        else {
            return;
        };
        let (ssh, now) = (&inbound.access.ssh, Instant::now());
        if self.recovery.awaits_contact(settings.idle, now)
            && sockets::incoming().iter().any(|(client, server)| {
                ssh.ports.contains(&server.port()) && within(&ssh.from, client.ip())
            })
        {
            self.recovery.contacted(now);
        }
        let is_recovering = self.is_recovering();
        if is_recovering == inbound.is_recovering {
            return;
        }
        let mut policy = self.policy.clone();
        if let Some(inbound) = &mut policy.inbound {
            inbound.is_recovering = is_recovering;
        }
        match self.apply(policy) {
            Ok(()) if is_recovering => tracing::warn!("{RECOVERING}"),
            Ok(()) => tracing::info!("SSH is limited to its listed sources again"),
            Err(error) => tracing::error!(%error, "cannot change the sources of SSH"),
        }
    }
}
