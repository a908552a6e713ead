//! The command line.

use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use harness::cluster::provisioned::ClusterPlan;

use crate::edge;

const PLATFORM_HOSTS: [&str; 4] = ["edge-1", "edge-2", "edge-3", "host-1"];

const USAGE: &str = "usage: stage MASTERS WORKERS [SPARE...] | stage bundle";
const PLAYGROUND_USAGE: &str = "usage: ./x playground [--bundle BUNDLE] [--platform [SPARE...] | --tutorial [SPARE...] | MASTERS WORKERS [SPARE...]]";

/// Enough to replace every host of the largest cluster.
const MOST_SPARES: usize = 8;

/// What was asked for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Arguments {
    /// Pack the tests' bundle.
    Bundle,
    /// Serve a script.
    Script(Layout),
    /// Open a shell, with the user's own bundle if there is one.
    Playground(Layout, Option<PathBuf>),
    /// From inside that shell: send an order.
    Send(String),
}

/// The hosts to boot.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    masters: usize,
    workers: usize,
    /// Booted, but not in `cluster.yaml`.
    spares: Vec<String>,
    pub(crate) mode: Mode,
}

/// What is left to the user.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// To apply `cluster.yaml`.
    Cluster,
    /// To set up the router, DNS and `cluster.yaml` by hand.
    Manual,
    /// To write and apply `platform.yaml`.
    Platform,
}

impl Arguments {
    pub(crate) fn parse(words: &[&str]) -> Result<Self> {
        match words {
            ["bundle"] => Ok(Self::Bundle),
            ["send", order @ ..] => Ok(Self::Send(order.join(" "))),
            ["playground", rest @ ..] => Self::playground(rest),
            [masters, workers, spares @ ..] => {
                Layout::parse(masters, workers, spares).map(Self::Script)
            }
            _ => bail!(USAGE),
        }
    }

    fn playground(words: &[&str]) -> Result<Self> {
        let (mut bundle, mut rest) = (None, Vec::new());
        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            if let Some(path) = word.strip_prefix("--bundle=") {
                bundle = Some(path.into());
            } else if word == "--bundle"
                && let Some(path) = words.next()
            {
                bundle = Some(path.into());
            } else {
                ensure!(
                    matches!(word, "--tutorial" | "--platform") || !word.starts_with('-'),
                    PLAYGROUND_USAGE
                );
                rest.push(word);
            }
        }
        let layout = match rest[..] {
            [] => Layout::parse("1", "2", &[])?,
            ["--platform", ref spares @ ..] => Layout {
                mode: Mode::Platform,
                ..Layout::parse("1", "0", spares)?
            },
            ["--tutorial", ref spares @ ..] => Layout {
                mode: Mode::Manual,
                ..Layout::parse("1", "2", spares)?
            },
            [masters, workers, ref spares @ ..] if !rest.contains(&"--tutorial") => {
                Layout::parse(masters, workers, spares)?
            }
            _ => bail!(PLAYGROUND_USAGE),
        };
        Ok(Self::Playground(layout, bundle))
    }
}

impl Layout {
    pub(crate) fn parse(masters: &str, workers: &str, spares: &[&str]) -> Result<Self> {
        let Ok(masters @ 1..=3) = masters.parse() else {
            bail!("MASTERS is {masters:?}: use 1, 2 or 3");
        };
        let Ok(workers @ 0..=5) = workers.parse() else {
            bail!("WORKERS is {workers:?}: use a number from 0 to 5");
        };
        ensure!(
            workers > 0 || masters == 1,
            "a cluster without workers has one master: use `1 0`, or add a worker"
        );
        ensure!(
            spares.len() <= MOST_SPARES,
            "{} spare hosts are too many: name at most {MOST_SPARES}",
            spares.len()
        );
        let mut layout = Self {
            masters,
            workers,
            spares: Vec::new(),
            mode: Mode::Cluster,
        };
        for &name in spares {
            ensure!(
                is_host_name(name),
                "spare host {name:?} is not a letter followed by up to 9 lower-case letters or digits: use a name such as w3"
            );
            ensure!(
                !layout.hosts().iter().any(|it| it == name),
                "host {name} already exists: use another name for the spare"
            );
            layout.spares.push(name.to_owned());
        }
        Ok(layout)
    }

    /// `m1`, `m2`, ..., `w1`, `w2`, ..., then the spares. The tutorial's have the names that `provisioner init` gives them.
    pub(crate) fn hosts(&self) -> Vec<String> {
        if self.mode == Mode::Platform {
            return [&PLATFORM_HOSTS.map(str::to_owned)[..], &self.spares].concat();
        }
        if self.mode == Mode::Manual {
            let hosts = [edge::NAME, "master-1", "worker-1", "worker-2"];
            return [&hosts.map(str::to_owned)[..], &self.spares].concat();
        }
        let masters = (1..=self.masters).map(|number| format!("m{number}"));
        let workers = (1..=self.workers).map(|number| format!("w{number}"));
        masters.chain(workers).chain(self.spares.clone()).collect()
    }

    pub(crate) fn plan(&self) -> ClusterPlan {
        ClusterPlan::with_default_backups(self.masters, self.workers)
    }
}

/// It becomes a host name, and part of the names of a directory and a shell variable.
fn is_host_name(name: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    name.len() <= 10
        && name.starts_with(|it: char| it.is_ascii_lowercase())
        && name.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Arguments> {
        Arguments::parse(&line.split(' ').collect::<Vec<_>>())
    }

    #[test]
    fn the_bundle_option_may_stand_anywhere() {
        for line in [
            "playground --bundle b.tar 3 1 w2",
            "playground 3 1 w2 --bundle=b.tar",
        ] {
            let Arguments::Playground(layout, bundle) = parse(line).unwrap() else {
                panic!("{line}")
            };
            assert_eq!(layout.hosts(), ["m1", "m2", "m3", "w1", "w2"]);
            assert_eq!((layout.plan().workers, bundle), (1, Some("b.tar".into())));
        }
    }

    #[test]
    fn bad_arguments_are_named() {
        for (line, said) in [
            ("playground 1", "usage"),
            ("playground --bundle", "usage"),
            ("playground --tutorial 1 2", "spare host \"1\""),
            ("playground 0 1", "MASTERS is \"0\""),
            ("playground 1 six", "WORKERS is \"six\""),
            ("playground 3 0", "without workers"),
            ("1 1 w1", "w1 already exists"),
            ("1 1 w2 w2", "w2 already exists"),
            ("1 1 ../w2", "spare host \"../w2\""),
            ("1 1 a b c d e f g h i", "at most 8"),
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(said), "{line}: {error}");
        }
    }
}
