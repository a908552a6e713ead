//! `fleet list --runs`: selects clusters by a component's version.

use std::str::FromStr;

use broker::fleet::Summary;

use crate::model::stack::{components, numbers};

/// `COMPONENT`, `COMPONENT=VERSION` or `COMPONENT<VERSION`.
#[derive(Clone, Debug)]
pub(super) struct Runs {
    component: String,
    versions: Versions,
}

#[derive(Clone, Debug)]
enum Versions {
    Any,
    /// This one, or all that start with its numbers.
    Series(String),
    Before(config::cluster::Version),
}

impl FromStr for Runs {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (component, condition) = text.split_at(text.find(['=', '<']).unwrap_or(text.len()));
        if components::named(component).is_none() {
            let names = Vec::from_iter(components::all().iter().map(|it| it.name.as_str()));
            return Err(format!(
                "unknown component {component:?}; the components are {}",
                names.join(", ")
            ));
        }
        let versions = match condition.split_at_checked(1) {
            None => Some(Versions::Any),
            Some((_, "")) => None,
            Some(("=", version)) => {
                Some(Versions::Series(version.trim_start_matches('v').to_owned()))
            }
            Some((_, version)) => numbers(version).map(Versions::Before),
        };
        Ok(Self {
            component: component.to_owned(),
            versions: versions.ok_or(format!(
                "expected a version, as in {component}=2.3 or {component}<2.3.5"
            ))?,
        })
    }
}

impl Runs {
    pub(super) fn selects(&self, cluster: &Summary) -> bool {
        let component = cluster.components.get(&self.component);
        component.is_some_and(|it| self.includes(&it.version))
    }

    fn includes(&self, version: &str) -> bool {
        match &self.versions {
            Versions::Any => true,
            Versions::Series(start) => version
                .strip_prefix(start)
                .is_some_and(|rest| !rest.starts_with(|it: char| it.is_ascii_digit())),
            Versions::Before(limit) => numbers(version).is_some_and(|it| it < *limit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        for (text, expected) in [
            ("runc", true),
            ("runc=1.4", true),
            ("runc=v1.4.10", true),
            ("runc=1.4.1", false),
            ("runc<1.4.9", false),
            ("runc<1.4.10", false),
            ("runc<1.5", true),
        ] {
            assert_eq!(
                text.parse::<Runs>().unwrap().includes("1.4.10+ds1"),
                expected,
                "{text}"
            );
        }
        for wrong in ["runk", "runc=", "runc<new", "runc<=1.4", "=1"] {
            assert!(wrong.parse::<Runs>().is_err(), "{wrong}");
        }
    }
}
