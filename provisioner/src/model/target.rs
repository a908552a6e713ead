//! What an operation acts on, and how advice is worded for it.

/// What an operation acts on. Each kind has its own file and commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Target {
    /// The cluster of a `cluster.yaml`.
    #[default]
    Cluster,
    /// The broker's cluster of this name.
    Ordered(String),
    /// The edge hosts of a `platform.yaml`.
    Platform,
}

/// What the operator can do about a problem.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Remedy<'a> {
    /// Make the hosts match the file.
    Apply,
    /// The same, after a run that stopped.
    Retry,
    /// Replace etcd's data with a backup's.
    Restore,
    /// Remove a dead host without connecting to it.
    Abandon,
    /// End the pause of the fleet.
    Resume,
    /// Run the provisioner with these arguments.
    Run(&'a str),
}

impl Target {
    /// The remedy as an imperative clause.
    pub(crate) fn advise(&self, remedy: Remedy<'_>) -> String {
        match (remedy, self) {
            (Remedy::Apply, Self::Ordered(_)) => "let the broker reconcile the cluster".to_owned(),
            (Remedy::Retry, Self::Ordered(_)) => "let the broker retry".to_owned(),
            (Remedy::Abandon, Self::Ordered(_)) => "let the broker replace it".to_owned(),
            (Remedy::Apply, _) => self.advise(Remedy::Run("apply")),
            (Remedy::Retry, _) => self.advise(Remedy::Apply) + " again",
            (Remedy::Abandon, _) => "leave it out of the file and pass `--abandon HOST`".to_owned(),
            (Remedy::Restore, Self::Platform) => format!(
                "restore a backup on new hosts with `{}`",
                self.command("restore")
            ),
            (Remedy::Restore, _) => format!("restore a backup with `{}`", self.command("restore")),
            (Remedy::Resume, _) => "run `provisioner fleet resume`".to_owned(),
            (Remedy::Run(arguments), _) => format!("run `{}`", self.command(arguments)),
        }
    }

    /// The command line with these arguments. An ordered cluster has no `apply`: use [`Remedy::Apply`].
    pub(crate) fn command(&self, arguments: &str) -> String {
        match self {
            Self::Cluster => format!("provisioner {arguments}"),
            Self::Ordered(name) => format!("provisioner fleet run {name} {arguments}"),
            Self::Platform => format!("provisioner platform {arguments}"),
        }
    }

    /// As in "the cluster file".
    pub(crate) fn noun(&self) -> &'static str {
        if *self == Self::Platform {
            "platform"
        } else {
            "cluster"
        }
    }

    /// The default name of its file.
    pub(crate) fn file(&self) -> String {
        format!("{}.yaml", self.noun())
    }

    /// What its hosts with etcd and the CAs are called.
    pub(crate) fn master(&self) -> &'static str {
        if *self == Self::Platform {
            "edge host"
        } else {
            "master"
        }
    }
}
