//! Reads `nodeguard.yaml` and the peer files, and makes the policy of them.

use std::fs;
use std::path::{Path, PathBuf};

use config::guard::{DenyList, GuardConfig, PeerFile, agree};
use config::{ConfigError, ConfigErrors};
use daemon::files::{Ignored, YamlFiles, parse, read_deny_list, yaml_files};

use crate::policy::inbound::Inbound;
use crate::policy::{GuardedPort, Node, Owner, Policy, role_ports};

/// What the files say, together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// `nodeguard.yaml`.
    pub config: GuardConfig,
    /// The peer files, by name.
    pub peers: Vec<(PathBuf, PeerFile)>,
    /// What lies beside the peer files and is not read.
    pub ignored: Vec<Ignored>,
    /// The ranges of `inbound.deny` and of its files.
    pub deny_list: DenyList,
}

/// Reads `nodeguard.yaml` alone.
///
/// # Errors
/// Everything that is wrong with it.
pub fn load_config(file: &Path) -> Result<GuardConfig, ConfigErrors> {
    parse(file, GuardConfig::parse)
}

/// Reads all files. A folder of peers that is not there holds none.
///
/// # Errors
/// Everything that is wrong with any file, and contradictions between them.
pub fn load(file: &Path) -> Result<Loaded, ConfigErrors> {
    let config = match load_config(file) {
        Ok(config) => config,
        Err(refused) => {
            let named = parse(file, |text, file| {
                Ok(GuardConfig::peers_of_refused(text, file))
            });
            let errors = named.map_or_else(|_| Vec::new(), |folder| load_peers(&folder).errors);
            return Err(match ConfigErrors::from_errors(errors) {
                Some(errors) => refused.and(errors),
                None => refused,
            });
        }
    };
    let Peers {
        peers,
        ignored,
        mut errors,
    } = load_peers(&config.peers);
    let files = peers.iter().map(|(file, content)| (&**file, content));
    if let Err(refused) = agree(file, &config, files) {
        errors.extend_from_slice(refused.errors());
    }
    let deny_list = config.inbound.as_ref().map(|it| read_deny_list(&it.deny));
    let deny_list = deny_list.transpose().unwrap_or_else(|refused| {
        errors.extend_from_slice(refused.errors());
        None
    });
    match ConfigErrors::from_errors(errors) {
        Some(errors) => Err(errors),
        None => Ok(Loaded {
            deny_list: deny_list.unwrap_or_default(),
            config,
            peers,
            ignored,
        }),
    }
}

/// What there is in a folder of peers.
struct Peers {
    /// The good ones, by name.
    peers: Vec<(PathBuf, PeerFile)>,
    ignored: Vec<Ignored>,
    /// What is wrong with the others.
    errors: Vec<ConfigError>,
}

fn load_peers(folder: &Path) -> Peers {
    let mut peers = Vec::new();
    let mut errors = Vec::new();
    let found = match fs::exists(folder) {
        Ok(false) => Ok(YamlFiles::default()),
        _ => yaml_files(folder),
    };
    let mut ignored = Vec::new();
    match found {
        Ok(found) => {
            ignored = found.ignored;
            for file in found.files {
                match parse(&file, PeerFile::parse) {
                    Ok(content) => peers.push((file, content)),
                    Err(refused) => errors.extend_from_slice(refused.errors()),
                }
            }
        }
        Err(error) => {
            let refused = ConfigErrors::unreadable(folder, &error);
            errors.extend_from_slice(refused.errors());
        }
    }
    Peers {
        peers,
        ignored,
        errors,
    }
}

/// Every path whose change may change what is loaded.
#[must_use]
pub fn sources(file: &Path, config: Option<&GuardConfig>) -> Vec<PathBuf> {
    let peers = config.map(|config| config.peers.clone());
    let inbound = config.and_then(|config| config.inbound.as_ref());
    let deny_files = inbound.into_iter().flat_map(|it| it.deny.files.clone());
    std::iter::once(file.to_owned())
        .chain(peers)
        .chain(deny_files)
        .collect()
}

impl Loaded {
    /// The policy that the files ask for.
    #[must_use]
    pub fn policy(&self) -> Policy {
        let config = &self.config;
        let nodes = self.peers.iter().flat_map(|(_, file)| &file.nodes);
        let routers = self.peers.iter().flat_map(|(_, file)| &file.routers);
        Policy {
            cluster: config.cluster.clone(),
            node: config.node.clone(),
            role: config.role,
            ports: role_ports(config.role).chain(extra_ports(config)).collect(),
            nodes: nodes.map(named).collect(),
            routers: routers
                .chain(&config.routers)
                .map(|router| (router.name.clone(), router.addresses.clone()))
                .collect(),
            pods: config.pods.ranges.clone(),
            pod_ports: config.pods.ports.clone(),
            reverse_path: config.reverse_path,
            virtual_addresses: self
                .peers
                .iter()
                .flat_map(|(_, file)| &file.virtual_addresses)
                .map(named)
                .collect(),
            gateway_for: config.gateway_for.clone(),
            inbound: Inbound::of(config).map(|inbound| Inbound {
                deny_list: self.deny_list.clone(),
                ..inbound
            }),
        }
    }
}

fn named(node: &config::guard::Node) -> (String, Node) {
    let (role, addresses) = (node.role, node.addresses.clone());
    (node.name.clone(), Node { role, addresses })
}

/// The ports that the guard's own file isolates besides the roles'.
pub fn extra_ports(config: &GuardConfig) -> impl Iterator<Item = GuardedPort> {
    config.extra_ports.iter().map(|extra| GuardedPort {
        port: extra.port,
        protocol: extra.protocol,
        name: extra.name.clone(),
        on: Owner::Nodes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "\
cluster: acme
node: w1
role: worker
addresses: [10.0.0.11]
routers: [{name: edge, addresses: [192.0.2.0/28]}]
extra_ports: [{name: exporter, port: 9100, protocol: tcp}]
pods: {ranges: [10.244.0.0/16]}
";
    const PEERS: &str = "\
cluster: acme
nodes:
  - {name: m1, role: master, addresses: [10.0.0.1]}
  - {name: w1, role: worker, addresses: [10.0.0.11]}
";

    fn folder() -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("nodeguard.yaml");
        fs::write(&file, CONFIG).unwrap();
        fs::create_dir(folder.path().join("peers.d")).unwrap();
        fs::write(folder.path().join("peers.d/cluster.yaml"), PEERS).unwrap();
        (folder, file)
    }

    #[test]
    fn the_files_make_a_policy() {
        let (_folder, file) = folder();
        let policy = load(&file).unwrap().policy();
        assert_eq!(policy.nodes.len(), 2);
        assert_eq!(policy.routers.len(), 1);
        // Eleven ports of three protocols, the exporter's and VXLAN.
        assert_eq!(policy.isolated().len(), 35);
        assert_eq!(policy.pod_ports, [8443]);
    }

    #[test]
    fn every_file_s_errors_come_at_once() {
        let (folder, file) = folder();
        let add = |name: &str, text: &str| {
            fs::write(folder.path().join("peers.d").join(name), text).unwrap();
        };
        add(
            "a.yaml",
            "cluster: acme\nnodes: [{name: m1, role: master, addresses: [10.0.0.1]}]\n",
        );
        add("b.yaml", "cluster: acme\nnoodes: []\n");
        add(
            "c.yaml",
            "cluster: other\nrouters: [{name: r, addresses: [192.0.2.77]}]\n",
        );
        add("not-mine.txt", "not yaml at all");
        let errors = load(&file).unwrap_err();
        let text = errors.to_string();
        for says in [
            "`m1` is already defined in",
            "unknown field `noodes`",
            "this peer file is for cluster `other`",
        ] {
            assert!(text.contains(says), "{text}");
        }
    }

    #[test]
    fn a_mistake_in_the_guard_s_own_file_hides_none_in_those_of_its_peers() {
        let (folder, file) = folder();
        fs::rename(folder.path().join("peers.d"), folder.path().join("others")).unwrap();
        fs::write(&file, format!("{CONFIG}peers: others\nnode_name: w1\n")).unwrap();
        let wrong = "cluster: acme\nnoodes: []\n";
        fs::write(folder.path().join("others/b.yaml"), wrong).unwrap();
        let text = load(&file).unwrap_err().to_string();
        for says in ["unknown field `node_name`", "unknown field `noodes`"] {
            assert!(text.contains(says), "{text}");
        }
    }

    #[test]
    fn peers_are_read_by_either_ending_and_what_is_not_read_is_named() {
        let (folder, file) = folder();
        let peers = folder.path().join("peers.d");
        fs::rename(peers.join("cluster.yaml"), peers.join("cluster.yml")).unwrap();
        fs::write(peers.join("more.txt"), PEERS).unwrap();
        fs::write(peers.join(".cluster.yml.swp"), "").unwrap();
        let loaded = load(&file).unwrap();
        assert_eq!(loaded.policy().nodes.len(), 2);
        let ignored: Vec<_> = loaded.ignored.iter().map(|it| it.path.clone()).collect();
        assert_eq!(ignored, [peers.join("more.txt")]);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test created it")]
    fn without_a_folder_there_are_no_peers() {
        let (folder, file) = folder();
        fs::remove_dir_all(folder.path().join("peers.d")).unwrap();
        assert!(load(&file).unwrap().policy().nodes.is_empty());
    }
}
