//! The part of a new machine's setup that is the same for every provider: its cloud-init data, and the wait for its first boot.

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use config::cluster::Ssh;
use serde::{Deserialize, Serialize};

use crate::model::record::Host;

/// The user that the cloud-init data of `acquire` creates, whatever the image's own user is.
pub const LOGIN_USER: &str = "gatehouse-login";

/// Prepares machines, and waits for them. The provisioner implements it, because it knows SSH and the hosts' packages.
pub trait FirstBoot: Sync {
    /// Returns data with a new host key, for a machine that will be reached with these settings. `None` if they have no key
    /// file, whose public key the machine could authorize.
    ///
    /// # Errors
    /// If no host key can be generated.
    fn cloud_config(&self, ssh: &Ssh) -> Result<Option<CloudConfig>, String>;

    /// Waits until a host accepts a login with its `host_key`, and cloud-init has finished there.
    ///
    /// # Errors
    /// Why that has not happened by the deadline, or that the wait was cancelled.
    fn wait(&self, host: &Host, deadline: Instant, cancelled: &AtomicBool) -> Result<(), String>;
}

/// What a new machine boots with.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloudConfig {
    /// A finished cloud-config document. Its only secret is the machine's own private host key.
    pub user_data: String,
    /// The public half of that key, as `TYPE BASE64`.
    pub host_key: String,
}

impl fmt::Debug for CloudConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CloudConfig")
            .field("host_key", &self.host_key)
            .finish_non_exhaustive()
    }
}
