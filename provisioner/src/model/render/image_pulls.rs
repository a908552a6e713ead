//! Mirrors, private CAs and a proxy for the container runtime's image pulls.

use std::fmt::Write as _;

use agent::component::File;

use super::{Context, live, text};

/// Holds every file of this module. A file that `cluster.yaml` no longer calls for is removed.
pub(super) const DIRECTORY: &str = "/etc/gatehouse/image-pulls";

/// What a runtime's component gets.
#[derive(Default)]
pub(super) struct Settings {
    pub(super) files: Vec<File>,
    /// Lines for the `[Service]` section of its unit.
    pub(super) service: Vec<String>,
}

/// The CAs and the proxy. Both runtimes are Go programs, and read these from the environment.
pub(super) fn settings(context: &Context<'_>) -> Settings {
    let (spec, mut settings) = (context.spec, Settings::default());
    if spec.image_pulls.ca.is_some() {
        let path = format!("{DIRECTORY}/ca/ca.pem");
        settings.files.push(text(path, &context.texts.pull_ca));
        let line = format!("Environment=SSL_CERT_DIR=/etc/ssl/certs:{DIRECTORY}/ca");
        settings.service.push(line);
    }
    if let Some(proxy) = &spec.image_pulls.proxy {
        let own = [
            "localhost".to_owned(),
            "127.0.0.0/8".to_owned(),
            spec.networks.pods.to_string(),
            spec.networks.services.to_string(),
            context.host.address.to_string(),
        ];
        let bypass = [&own[..], &spec.image_pulls.no_proxy].concat().join(",");
        let path = format!("{DIRECTORY}/proxy.env");
        let variables =
            format!("HTTP_PROXY='{proxy}'\nHTTPS_PROXY='{proxy}'\nNO_PROXY='{bypass}'\n");
        // Not in the unit, which every user can read: the URL may contain a password.
        settings.service.push(format!("EnvironmentFile={path}"));
        settings.files.push(File {
            mode: 0o600,
            ..text(path, variables)
        });
    }
    settings
}

/// containerd's `config_path` for registry hosts.
pub(super) fn hosts_directory() -> String {
    format!("{DIRECTORY}/hosts")
}

/// One `hosts.toml` for each registry that has mirrors. containerd reads it at each pull.
pub(super) fn hosts_files(context: &Context<'_>) -> impl Iterator<Item = File> {
    let mirrors = context.spec.image_pulls.mirrors.iter();
    mirrors.map(|(registry, urls)| {
        let registry = registry.to_ascii_lowercase();
        let path = format!("{}/{registry}/hosts.toml", hosts_directory());
        live(path, hosts_toml(urls))
    })
}

fn hosts_toml(mirrors: &[String]) -> String {
    let mut text = String::new();
    for mirror in mirrors {
        // A JSON string is a TOML string too.
        let table = format!("[host.{}]\n", serde_json::Value::from(api_root(mirror)));
        // TOML forbids a table twice, and containerd would ignore the whole file.
        if !text.contains(&table) {
            let _ = writeln!(
                text,
                "{table}capabilities = [\"pull\", \"resolve\"]\noverride_path = true"
            );
        }
    }
    text
}

/// A mirror's path is a repository prefix, which goes after `/v2`. A URL that has `/v2` already is taken as it is.
fn api_root(mirror: &str) -> String {
    let mut parts: Vec<&str> = mirror.trim_end_matches('/').split('/').collect();
    // The scheme, an empty part and the host come first.
    if !parts.iter().skip(3).any(|it| *it == "v2") {
        parts.insert(3, "v2");
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirrors_path_is_a_repository_prefix_however_it_is_written() {
        for (mirror, root) in [
            ("https://m.example", "https://m.example/v2"),
            ("http://m.example:5000/", "http://m.example:5000/v2"),
            ("https://m.example/hub/a/", "https://m.example/v2/hub/a"),
            ("https://m.example/v2/hub", "https://m.example/v2/hub"),
            ("https://m.example/api/v2", "https://m.example/api/v2"),
        ] {
            assert_eq!(api_root(mirror), root);
        }
        let twice = ["https://m.example", "https://m.example/"].map(str::to_owned);
        assert_eq!(hosts_toml(&twice).matches("[host.").count(), 1);
    }
}
