//! Ingress controllers: which of them a cluster gets.

use std::collections::BTreeMap;

use config::cluster::{ClusterSpec, Ingress, IngressController};

/// All of them.
pub const ALL: [IngressController; 2] = [IngressController::IngressNginx, IngressController::F5];

/// The first minor release of Kubernetes that F5's runs with (nginx/kubernetes-ingress, `cmd/nginx-ingress/main.go`).
pub(super) const OLDEST_FOR_F5: u16 = 22;

/// The last minor release of Kubernetes that ingress-nginx supports (its README, at 1.15.1).
pub const NEWEST_FOR_INGRESS_NGINX: u16 = 35;

/// The item of the bundle that holds its image.
#[must_use]
pub const fn image(controller: IngressController) -> &'static str {
    match controller {
        IngressController::F5 => "images/ingress-f5.tar",
        IngressController::IngressNginx => "images/ingress.tar",
    }
}

/// Those of a cluster in which `current` gets the requests, or nobody yet. The first one is to get them; another one stays
/// until it does. `versions` has the bundle's, by item.
#[must_use]
pub fn choose(
    spec: &ClusterSpec,
    versions: &BTreeMap<String, String>,
    current: Option<IngressController>,
) -> Vec<IngressController> {
    let f5 = IngressController::F5;
    let has_f5 = spec.version.minor >= OLDEST_FOR_F5 && versions.contains_key(image(f5));
    match spec.components.ingress {
        Ingress::Off => Vec::new(),
        Ingress::Only(first) if current.is_none_or(|it| it == first) => vec![first],
        Ingress::Only(first) | Ingress::Both(first) => {
            let others = ALL.into_iter().filter(|it| *it != first);
            [first].into_iter().chain(others).collect()
        }
        Ingress::On => match current {
            Some(current) => vec![current],
            None if has_f5 => vec![f5],
            None => vec![IngressController::IngressNginx],
        },
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use config::cluster::Version;

    use super::*;

    const SPEC: &str = include_str!("../../../../config/examples/cluster-single.yaml");

    #[test]
    fn a_cluster_keeps_its_controller_until_the_file_names_another() {
        use IngressController::{F5, IngressNginx};

        let bundle = |items: &[&str]| {
            let versions = items.iter().map(|it| ((*it).to_owned(), "1".to_owned()));
            versions.collect()
        };
        let both = bundle(&ALL.map(image));
        let old = bundle(&[image(IngressNginx)]);
        for (wanted, kubernetes, bundle, current, chosen) in [
            ("true", "1.36.2", &both, None, &[F5][..]),
            ("true", "1.36.2", &old, None, &[IngressNginx]),
            ("true", "1.20.2", &both, None, &[IngressNginx]),
            ("true", "1.36.2", &both, Some(IngressNginx), &[IngressNginx]),
            ("true", "1.36.2", &both, Some(F5), &[F5]),
            (
                "f5",
                "1.36.2",
                &both,
                Some(IngressNginx),
                &[F5, IngressNginx],
            ),
            ("f5", "1.36.2", &both, Some(F5), &[F5]),
            ("f5-first", "1.36.2", &both, None, &[F5, IngressNginx]),
            (
                "ingress-nginx-first",
                "1.36.2",
                &both,
                Some(F5),
                &[IngressNginx, F5],
            ),
            ("false", "1.36.2", &both, Some(F5), &[]),
        ] {
            let text = format!("{SPEC}components: {{ingress: {wanted}}}\n");
            let mut spec =
                ClusterSpec::parse(&text, Path::new("/cluster.yaml")).expect("a cluster");
            spec.version = Version::parse(kubernetes).expect("a version");
            assert_eq!(
                choose(&spec, bundle, current),
                chosen,
                "{wanted}, {current:?}"
            );
        }
    }
}
