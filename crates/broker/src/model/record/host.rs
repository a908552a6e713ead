//! A host that the provider has supplied.

use std::net::IpAddr;

use config::cluster::Ssh;
use config::plans::Size;
use serde::{Deserialize, Serialize};

/// The provider's response to `acquire`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The provider's name for it.
    pub id: String,
    /// The address that nodes and routers use.
    pub address: IpAddr,
    /// How it is reached, as in `cluster.yaml`.
    #[serde(default)]
    pub ssh: Ssh,
    /// Its public SSH key. `None`: the key is in the broker's known_hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_key: Option<String>,
    /// The sizes that `resize` accepts for it. `None`: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sizes: Option<Vec<Size>>,
    /// Its failure domain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Whether it was created with the broker's `user_data`, and may still be in its first boot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cloud_init: bool,
    /// Where the provider keeps it, such as a cloud's project and region. The provider gets this back with the release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
}

impl Host {
    /// A host of which only the address is known.
    pub(crate) fn at(address: IpAddr) -> Self {
        Self {
            id: address.to_string(),
            address,
            ssh: Ssh::default(),
            host_key: None,
            sizes: None,
            zone: None,
            cloud_init: false,
            location: None,
        }
    }
}
