//! `openstack.yaml`: the project in which `provisioner openstack` creates the clusters' servers.

use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::json;

use crate::error::{ConfigErrors, InvalidValue};
use crate::net::HostName;
use crate::net::kinds::{host_name, size};
use crate::reader::kinds::{Boolean, FilePath, Text, list, mapping, text};
use crate::reader::{self, declare_mapping};

declare_mapping! {
    /// Everything in `openstack.yaml`. The provider's program reads it as JSON.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize)]
    pub struct OpenStackFile {
        /// The clouds.yaml with the project's credentials, preferably an application credential.
        pub clouds: PathBuf = required(FilePath),
        /// The entry of that file. Default: its only one.
        pub cloud: Option<String> = optional(name()),
        /// The region to use. Default: the only one of that entry.
        pub region: Option<String> = optional(name()),
        /// PEM file of the CAs for the API's certificates, in place of `cacert` in that file. Default: the system's.
        pub ca: Option<PathBuf> = optional(FilePath),
        /// A name that tells this broker's servers from all others in the project, such as its DNS zone. Never change it.
        pub owner: String = required(host_name()) => HostName::to_string(&owner?),
        /// Name or ID of a Debian cloud image.
        pub image: String = required(name()),
        /// Name or ID of the servers' network, which the routers and the brokers must reach.
        pub network: String = required(name()),
        /// The flavor for each size. Default: the smallest one with enough CPUs and memory.
        pub flavors: Flavors = defaulted(mapping::<Flavors>(), json!({})),
        /// The size of the volume from which a server boots if its flavor's disk is missing or too small. Default: 40GiB.
        pub boot_volume_size: Option<u64> = optional(size(10 << 30, 16 << 40)),
        /// Whether hosts get data disks if the cloud has Cinder. Existing disks stay in use.
        pub data_disks: bool = defaulted(Boolean, json!(true)),
        /// Name or ID of the type of boot volumes and data disks. etcd needs one on SSDs. Default: the cloud's.
        pub volume_type: Option<String> = optional(name()),
        /// The availability zones to use. Default: all that are available.
        pub zones: Vec<String> = defaulted(list(name()).of_length(0..=100), json!([])),
        /// Names or IDs of the servers' security groups. Default: a group that the provider creates.
        pub security_groups: Vec<String> = defaulted(list(name()).of_length(0..=16), json!([])),
    }
}

declare_mapping! {
    /// The `flavors` section.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize)]
    pub struct Flavors {
        /// Name or ID of a flavor with at least 2 CPUs and 4 GiB.
        pub small: Option<String> = optional(name()),
        /// Name or ID of a flavor with at least 4 CPUs and 8 GiB.
        pub medium: Option<String> = optional(name()),
        /// Name or ID of a flavor with at least 8 CPUs and 16 GiB.
        pub large: Option<String> = optional(name()),
    }
}

impl OpenStackFile {
    /// Reads `openstack.yaml`. `file` names the text in errors, and relative paths are resolved against its directory.
    ///
    /// # Errors
    /// Everything that is wrong with the file, at once.
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigErrors> {
        reader::read(text, file)
    }
}

fn name() -> Text<String> {
    text("a name or an ID", Some("\\S"), |name| match name.trim() {
        "" => Err(InvalidValue::new("must not be empty")),
        _ => Ok(name.to_owned()),
    })
}
