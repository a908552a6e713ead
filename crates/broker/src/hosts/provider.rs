//! The host provider protocol: `COMMAND VERB`, with a JSON request on standard input and a JSON response on standard output.

use std::net::IpAddr;
use std::time::Duration;

use config::broker::Program;
use config::plans::Size;
use config::roles::Role;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::hosts::first_boot::{CloudConfig, LOGIN_USER};
use crate::hosts::program;
use crate::model::failure::{Failure, FailureKind};
pub use crate::model::record::{Device, Host};

/// The exit status with which a provider says that a retry is futile: `EX_UNAVAILABLE` of sysexits.h.
pub const NO_CAPACITY: u8 = 69;

/// The exit status with which a provider says that the tenant is at its `tenant_limit`: Linux's `EDQUOT`.
pub const OVER_QUOTA: u8 = 122;

const MAX_ID_BYTES: usize = 1024;
const MAX_ZONE_BYTES: usize = 255;
const MAX_ZONES: usize = 100;
/// A health check waits for the calls that start hosts, so they get less time than the others.
const START_TIMEOUT: Duration = Duration::from_mins(2);

/// The request of `acquire`. The same key always yields the same host, until it is released.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquire {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's name, a dash and the node's name. It is never used again after a release.
    pub key: String,
    /// The cluster's tenant.
    pub tenant: String,
    /// What the host will run.
    pub role: Role,
    /// The smallest acceptable size.
    pub size: Size,
    /// How many masters the cluster is to have. Several should not share a hypervisor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub masters: Option<usize>,
    /// How many hosts the tenant may have, with those that it has released and that are not reinstalled yet. Only a provider that
    /// keeps such hosts has to check it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_limit: Option<usize>,
    /// The zones of the provider's [`Listing`], in order of preference.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<String>,
    /// The addresses of the cluster's other hosts. A new machine must not get one, even if that host no longer exists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reserved_addresses: Vec<IpAddr>,
    /// The key of the data disk that the host is to take over. Only `zones` are acceptable then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<String>,
    /// What a new machine should boot with. It is different in each request, also for the same key.
    #[serde(flatten)]
    pub cloud_config: Option<CloudConfig>,
}

/// The request of `list`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// The cluster's name.
    pub cluster: String,
    /// Whether the broker reads only `stopped` and `lost`, so that an outage of the provider's storage need not fail the call.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_states: bool,
}

/// The response to `list`: every host of the cluster, half-created ones included.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The hosts.
    pub hosts: Vec<Listed>,
    /// The failure domains in which the provider can supply hosts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<String>,
    /// The keys of the hosts that are powered off. A provider that lists any has the verb `start`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped: Vec<String>,
    /// The keys of the hosts whose machines and disks no longer exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// Whether new hosts get data disks. Such a provider has the verbs `attach`, `destroy` and `release-disk`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offers_disks: bool,
    /// The cluster's data disks, half-created ones included.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<ListedDisk>,
}

/// A data disk in a [`Listing`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedDisk {
    /// The key that it was created with.
    pub key: String,
    /// The provider's name for it.
    pub id: String,
    /// Its size.
    pub bytes: u64,
    /// The key of the host that it is attached to.
    #[serde(default)]
    pub host: Option<String>,
}

/// What a provider can supply.
pub(crate) struct Offer {
    /// Its failure domains, if it has any.
    pub(crate) zones: Vec<String>,
    pub(crate) has_disks: bool,
}

/// The request of `attach`. It creates, enlarges and attaches a disk, as far as that is still to be done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attach {
    /// The cluster's name.
    pub cluster: String,
    /// The key of the host.
    pub key: String,
    /// The provider's name for the host.
    pub id: String,
    /// The key of the disk: the cluster's name, a dash and the node's name.
    pub disk: String,
    /// The provider's name for the disk, once it has given one. It must not create another then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_id: Option<String>,
    /// The smallest acceptable size, in whole GiB.
    pub bytes: u64,
}

/// The request of `destroy`. The machine ends for good, while its address stays reserved until its key is released.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destroy {
    /// The cluster's name.
    pub cluster: String,
    /// The key that the host was acquired with.
    pub key: String,
    /// The provider's name for it.
    pub id: String,
    /// As [`Release::location`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
}

/// The request of `release-disk`. It succeeds, and changes nothing, if the key has no disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseDisk {
    /// The cluster's name.
    pub cluster: String,
    /// The key of the disk.
    pub disk: String,
    /// As [`Attach::disk_id`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_id: Option<String>,
    /// As [`Release::location`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
}

/// What the provider knows about the hosts that a health check could not reach.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SilentHosts {
    /// The keys of those that it has now been asked to power on.
    pub(crate) started: Vec<String>,
    /// See [`Listing::lost`].
    pub(crate) lost: Vec<String>,
}

/// The response to `clusters`, which a provider need not have.
#[derive(Deserialize)]
struct ClusterListing {
    clusters: Vec<String>,
}

/// The request of `start`. It creates nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The cluster's name.
    pub cluster: String,
    /// The keys of the hosts to power on.
    pub keys: Vec<String>,
}

/// A host in a [`Listing`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Listed {
    /// The key that it was acquired with.
    pub key: String,
    /// The provider's name for it.
    pub id: String,
}

/// The request of `resize`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resize {
    /// The cluster's name.
    pub cluster: String,
    /// The key that the host was acquired with.
    pub key: String,
    /// The provider's name for it.
    pub id: String,
    /// The new size.
    pub size: Size,
}

/// The request of `release`. It succeeds, and changes nothing, if the key no longer has a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The cluster's name.
    pub cluster: String,
    /// The key that the host was acquired with.
    pub key: String,
    /// The provider's name for it.
    pub id: String,
    /// What became of the host. A provider that ignores it must treat every host as used.
    #[serde(default)]
    pub condition: Condition,
    /// Why it is unfit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The host's `location`. A provider that looks elsewhere today must fail, because it would take the host for gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
}

/// `condition` of a [`Release`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    /// The tenant may have had access to it. It must be reinstalled.
    #[default]
    Used,
    /// Nothing was installed on it.
    Unused,
    /// It is unused, and has failed a preflight check.
    Unfit,
}

/// Calls a provider. A call is never cancelled, since an interrupted `acquire` may leave a host behind.
pub(crate) struct Provider<'a>(pub(crate) &'a Program);

impl Provider<'_> {
    pub(crate) fn acquire(&self, request: &Acquire) -> Result<Host, Failure> {
        let mut host: Host = parse("acquire", &self.call("acquire", request)?)?;
        let key = host.host_key.as_deref().map(config::pool::parse_host_key);
        host.host_key = key
            .transpose()
            .map_err(|it| unusable("acquire", format!("host_key {it}")))?;
        if !(1..=MAX_ID_BYTES).contains(&host.id.len()) {
            return Err(unusable(
                "acquire",
                format!("id must have 1 to {MAX_ID_BYTES} bytes"),
            ));
        }
        if host.zone.as_ref().is_some_and(|zone| !is_zone(zone)) {
            let reason = format!("zone must have 1 to {MAX_ZONE_BYTES} bytes");
            return Err(unusable("acquire", reason));
        }
        if host
            .location
            .as_ref()
            .is_some_and(|it| it.len() > MAX_ID_BYTES)
        {
            let reason = format!("location must have at most {MAX_ID_BYTES} bytes");
            return Err(unusable("acquire", reason));
        }
        if host.cloud_init {
            if host.host_key.is_none() {
                return Err(unusable("acquire", "cloud_init requires host_key"));
            }
            host.ssh.user.get_or_insert_with(|| LOGIN_USER.to_owned());
        }
        Ok(host)
    }

    pub(crate) fn offer(&self, cluster: &str) -> Result<Offer, Failure> {
        let Listing {
            zones,
            offers_disks: has_disks,
            ..
        } = self.listing(cluster, false)?;
        if zones.len() > MAX_ZONES || !zones.iter().all(|zone| is_zone(zone)) {
            let reason =
                format!("zones must have at most {MAX_ZONES} names of 1 to {MAX_ZONE_BYTES} bytes");
            return Err(unusable("list", reason));
        }
        Ok(Offer { zones, has_disks })
    }

    fn listing(&self, cluster: &str, only_states: bool) -> Result<Listing, Failure> {
        let request = List {
            cluster: cluster.to_owned(),
            only_states,
        };
        parse("list", &self.call("list", &request)?)
    }

    pub(crate) fn list(&self, cluster: &str) -> Result<Vec<Listed>, Failure> {
        Ok(self.list_with_disks(cluster)?.0)
    }

    /// Only what has the cluster's own keys: a provider that ignores `cluster` must not cost other clusters their hosts.
    pub(crate) fn list_with_disks(
        &self,
        cluster: &str,
    ) -> Result<(Vec<Listed>, Vec<ListedDisk>), Failure> {
        let Listing {
            mut hosts,
            mut disks,
            ..
        } = self.listing(cluster, false)?;
        let is_own = |key: &str| {
            key.strip_prefix(cluster)
                .is_some_and(|it| it.starts_with('-'))
        };
        hosts.retain(|it| is_own(&it.key));
        disks.retain(|it| is_own(&it.key));
        Ok((hosts, disks))
    }

    pub(crate) fn attach(&self, request: &Attach) -> Result<Device, Failure> {
        let device: Device = parse("attach", &self.call("attach", request)?)?;
        let is_valid = |text: &str| (1..=MAX_ID_BYTES).contains(&text.len());
        if !is_valid(&device.id) || !is_valid(&device.serial) {
            let reason = format!("id and serial must have 1 to {MAX_ID_BYTES} bytes");
            return Err(unusable("attach", reason));
        }
        match &request.disk_id {
            Some(id) if *id != device.id => Err(unusable(
                "attach",
                format!("id must be {id}, as in the request"),
            )),
            _ => Ok(device),
        }
    }

    pub(crate) fn destroy(&self, request: &Destroy) -> Result<(), Failure> {
        self.call("destroy", request).map(drop)
    }

    pub(crate) fn release_disk(&self, request: &ReleaseDisk) -> Result<(), Failure> {
        self.call("release-disk", request).map(drop)
    }

    /// Every cluster that has a host.
    pub(crate) fn clusters(&self) -> Result<Vec<String>, Failure> {
        let output = self.call("clusters", &serde_json::json!({}))?;
        Ok(parse::<ClusterListing>("clusters", &output)?.clusters)
    }

    /// The host of a key that [`Provider::list`] has returned.
    pub(crate) fn describe(
        &self,
        cluster: &str,
        tenant: &str,
        role: Role,
        key: &str,
    ) -> Result<Host, Failure> {
        self.acquire(&Acquire {
            cluster: cluster.to_owned(),
            key: key.to_owned(),
            tenant: tenant.to_owned(),
            role,
            // The size is a minimum, so the smallest one resizes nothing.
            size: Size::Small,
            masters: None,
            tenant_limit: None,
            zones: Vec::new(),
            reserved_addresses: Vec::new(),
            disk: None,
            cloud_config: None,
        })
    }

    /// Starts those of the request's hosts that the provider lists as stopped, and reports the cluster's lost ones.
    pub(crate) fn start_stopped(&self, request: &Start) -> Result<SilentHosts, Failure> {
        let brief = Program {
            timeout: self.0.timeout.min(START_TIMEOUT),
            ..self.0.clone()
        };
        let provider = Provider(&brief);
        let Listing { stopped, lost, .. } = provider.listing(&request.cluster, true)?;
        let mut request = request.clone();
        request.keys.retain(|key| stopped.contains(key));
        if !request.keys.is_empty() {
            provider.call("start", &request)?;
        }
        Ok(SilentHosts {
            started: request.keys,
            lost,
        })
    }

    pub(crate) fn resize(&self, request: &Resize) -> Result<(), Failure> {
        self.call("resize", request).map(drop)
    }

    pub(crate) fn release(&self, request: &Release) -> Result<(), Failure> {
        self.call("release", request).map(drop)
    }

    fn call(&self, verb: &str, request: &impl Serialize) -> Result<Vec<u8>, Failure> {
        let input = format!("{}\n", serde_json::json!(request));
        program::run(self.0, &[verb], &[], input.as_bytes()).map_err(|error| {
            if verb == "acquire" && error.status == Some(OVER_QUOTA.into()) {
                return Failure::new(
                    FailureKind::Rejected,
                    "hosts that you have used still await reinstallation, and fill your quota: ask the operator to reinstall them",
                );
            }
            let kind = match error.status == Some(NO_CAPACITY.into()) {
                true => FailureKind::NoCapacity,
                false => FailureKind::Provider,
            };
            Failure::new(kind, format!("provider `{verb}`: {error}"))
        })
    }
}

fn is_zone(name: &str) -> bool {
    (1..=MAX_ZONE_BYTES).contains(&name.len())
}

fn parse<T: DeserializeOwned>(verb: &str, output: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(output).map_err(|error| unusable(verb, error))
}

fn unusable(verb: &str, reason: impl std::fmt::Display) -> Failure {
    let message = format!("provider `{verb}`: invalid response on standard output: {reason}");
    Failure::new(FailureKind::Provider, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A provider that gives this response to every request.
    fn responding(response: &str) -> Program {
        Program {
            command: ["sh", "-c", "echo \"$0\"", response]
                .map(str::to_owned)
                .into(),
            directory: ".".into(),
            timeout: Duration::from_secs(60),
        }
    }

    fn acquire(fields: &str) -> Result<Host, Failure> {
        let request =
            r#"{"cluster": "k1", "key": "k1-a", "tenant": "t", "role": "worker", "size": "small"}"#;
        let program = responding(&format!(r#"{{"id": "1", "address": "192.0.2.1"{fields}}}"#));
        Provider(&program).acquire(&serde_json::from_str(request).unwrap())
    }

    #[test]
    fn hosts_of_other_clusters_in_a_listing_are_ignored() {
        let hosts = r#"{"hosts": [{"key": "k1-a", "id": "1"}, {"key": "k11-a", "id": "2"}]}"#;
        let program = responding(hosts);
        let listed = Provider(&program).list("k1").unwrap();
        assert_eq!(listed.iter().map(|it| &*it.id).collect::<Vec<_>>(), ["1"]);
        assert_eq!(Provider(&program).offer("k1").unwrap().zones, [""; 0]);
    }

    #[test]
    fn only_a_host_with_the_brokers_user_data_gets_its_user_and_must_name_its_key() {
        assert_eq!(acquire("").unwrap().ssh.user, None);
        let prepared = acquire(r#", "cloud_init": true, "host_key": "ssh-ed25519 AAAAkey""#);
        assert_eq!(prepared.unwrap().ssh.user.as_deref(), Some(LOGIN_USER));
        let refused = acquire(r#", "cloud_init": true"#).unwrap_err();
        assert!(refused.message.ends_with("cloud_init requires host_key"));
        assert!(acquire(r#", "zone": """#).is_err());
    }
}
