//! Finds a missing item under the name that its upstream release gave it.

use super::Bundle;
use crate::model::stack::components::{self, Inclusion};

impl Bundle {
    /// The names of missing items, each with the item that was probably meant.
    pub(crate) fn describe_missing(&self, missing: &[impl AsRef<str>]) -> String {
        let describe =
            |wanted: &str| match self.items().iter().find(|it| is_misnamed(&it.name, wanted)) {
                Some(found) => format!(
                    "{wanted} (rename {} in the release of {}, and create the bundle again)",
                    found.name, found.component
                ),
                None => match components::all()
                    .iter()
                    .find(|it| it.items().any(|item| item == wanted))
                {
                    Some(it) if it.download == Inclusion::OnRequest => format!(
                        "{wanted} (create the bundle with `--with {}=default`)",
                        it.name
                    ),
                    _ => wanted.to_owned(),
                },
            };
        let described: Vec<String> = missing.iter().map(|it| describe(it.as_ref())).collect();
        described.join(", ")
    }
}

/// Whether two names differ only in their directory, platform and version.
fn is_misnamed(found: &str, wanted: &str) -> bool {
    fn words(name: &str) -> impl Iterator<Item = &str> {
        let is_version = |it: &str| it.trim_start_matches('v').parse::<u32>().is_ok();
        let is_platform = |it: &str| {
            matches!(
                it,
                "linux" | "amd64" | "arm64" | "x86" | "aarch64" | "static"
            )
        };
        let file = name.rsplit('/').next().unwrap_or(name);
        file.split(['-', '_', '.'])
            .filter(move |it| !is_version(it) && !is_platform(it))
            .map(|it| if it == "coredns" { "dns" } else { it })
    }
    words(found).eq(words(wanted))
}

#[cfg(test)]
mod tests {
    #[test]
    fn upstream_names_are_recognized_and_other_items_are_not() {
        for (found, wanted, expected) in [
            ("bin/containerd", "containerd", true),
            ("runc.amd64", "runc", true),
            ("bridge", "cni/bridge", true),
            ("coredns_v1.14.2.tar", "images/dns.tar", true),
            ("containerd-shim-runc-v2", "containerd", false),
            ("images/ingress-f5.tar", "images/ingress.tar", false),
            ("kube-proxy.tar", "kube-proxy", false),
        ] {
            assert_eq!(super::is_misnamed(found, wanted), expected, "{found}");
        }
    }
}
