//! A restic repository. restic runs on this machine, so no worker has the repository's address, password or credentials.

mod fast_key;
mod snapshots;

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use agent::layout;
use anyhow::{Context as _, Result, ensure};
use config::cluster::{ClusterSpec, S3};
use daemon::process::idle_command;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use zeroize::Zeroizing;

use super::store::SnapshotStore;
use crate::host::environment::CancelToken;
use crate::host::remote::Pipe;
use crate::model::bundle::Bundle;
use crate::model::target::Target;
use crate::volumes::model::catalog::VolumeBackup;

/// restic's exit code, since 0.17, if the repository does not exist.
const NO_REPOSITORY: i32 = 10;
/// What restic may need of this process's environment. Other variables could select other credentials.
const INHERITED: [&str; 7] = [
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "AWS_DEFAULT_REGION",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GOMAXPROCS",
];

#[derive(Clone)]
pub(crate) struct Restic {
    binary: PathBuf,
    scratch: Arc<TempDir>,
    /// The path or URL of the first generation.
    repository: PathBuf,
    generation: u32,
    password: Zeroizing<String>,
    s3: Option<S3>,
    quota: u64,
    /// Whether its long commands yield the CPU to the broker's other work.
    is_idle: bool,
    cancel: CancelToken,
}

impl Restic {
    /// Without a bundle, it uses the binary that is installed on a master.
    pub(crate) fn new(
        backup: &VolumeBackup,
        spec: &ClusterSpec,
        bundle: Option<&Bundle>,
        cancel: &CancelToken,
    ) -> Result<Self> {
        let (scratch, binary) = install(bundle)?;
        let name = &backup.catalog.repository;
        let (repository, s3) = match &backup.catalog.s3 {
            Some(url) => {
                let s3 = spec.volume_backups.s3.clone().with_context(|| {
                    format!("the volumes are in {url}: set `volume_backups.s3`")
                })?;
                (format!("s3:{url}/{}/{name}", spec.name).into(), Some(s3))
            }
            None => (path::absolute(backup.directory.join(name))?, None),
        };
        Ok(Self {
            binary,
            scratch: Arc::new(scratch),
            generation: 0,
            repository,
            password: backup.password.clone(),
            s3,
            quota: spec.volume_backups.quota,
            is_idle: false,
            cancel: cancel.clone(),
        })
    }

    /// A backup's repository, without its cluster file.
    pub(crate) fn local(
        backup: &VolumeBackup,
        bundle: &Bundle,
        cancel: &CancelToken,
    ) -> Result<Self> {
        if let Some(url) = &backup.catalog.s3 {
            anyhow::bail!(
                "the volumes are in {url}: use --file with a cluster file that has `volume_backups.s3`"
            );
        }
        let repository = path::absolute(backup.directory.join(&backup.catalog.repository))?;
        Self::at(
            repository,
            None,
            backup.password.clone(),
            Some(bundle),
            cancel,
        )
    }

    /// A repository that is not a cluster's: a directory, or a path in a bucket.
    pub(crate) fn at(
        repository: PathBuf,
        s3: Option<S3>,
        password: Zeroizing<String>,
        bundle: Option<&Bundle>,
        cancel: &CancelToken,
    ) -> Result<Self> {
        let (scratch, binary) = install(bundle)?;
        // It only sets the time limits.
        let (quota, cancel) = (10 << 40, cancel.clone());
        Ok(Self {
            binary,
            scratch: Arc::new(scratch),
            generation: 0,
            repository,
            password,
            s3,
            quota,
            is_idle: false,
            cancel,
        })
    }

    /// A broker shares its CPU time with other tenants' logins and orders, which the backup of an ordered cluster must not delay.
    pub(crate) fn with_priority_for(self, target: &Target) -> Self {
        let is_idle = matches!(target, Target::Ordered(_));
        Self { is_idle, ..self }
    }

    /// Uses another binary than that of the host or the bundle.
    #[cfg(feature = "test-util")]
    pub(crate) fn with_binary(self, binary: PathBuf) -> Self {
        Self { binary, ..self }
    }

    pub(crate) fn as_store(&self) -> &dyn SnapshotStore {
        self
    }

    pub(crate) fn with_generation(&self, generation: u32) -> Self {
        Self {
            generation,
            ..self.clone()
        }
    }

    fn path(&self) -> PathBuf {
        let mut path = self.repository.clone().into_os_string();
        if self.generation > 0 {
            path.push(format!("-{}", self.generation));
        }
        path.into()
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut pipe = self.start(arguments)?;
        // Its work does not pass through the pipe.
        pipe.allow(self.quota / 10);
        let result = output(&mut pipe);
        pipe.finish(result)
    }

    /// Starts a command that only opens and lists. restic itself would retry a wrong address or bucket for 15 minutes.
    fn start_briefly(&self, arguments: &[&str]) -> Result<Pipe> {
        let mut command = Command::new("timeout");
        command.arg("60").arg(&self.binary);
        Pipe::start(self.command(command, arguments)?, &self.cancel)
    }

    fn finish_briefly<T>(&self, pipe: Pipe, result: Result<T>) -> Result<T> {
        let result = pipe.finish(result);
        self.cancel.check()?;
        result
            .map_err(|it| anyhow::anyhow!(first_cause(&format!("{it:#}"))))
            .with_context(|| format!("cannot open {}", self.location()))
    }

    pub(crate) fn start(&self, arguments: &[&str]) -> Result<Pipe> {
        Pipe::start(self.command(self.program(), arguments)?, &self.cancel)
    }

    fn program(&self) -> Command {
        match self.is_idle {
            true => idle_command(&self.binary),
            false => Command::new(&self.binary),
        }
    }

    fn command(&self, mut command: Command, arguments: &[&str]) -> Result<Command> {
        command
            .args(["--quiet", "--no-cache", "--retry-lock=1m"])
            .args(arguments)
            .env_clear()
            .envs(
                std::env::vars_os()
                    .filter(|(name, _)| INHERITED.iter().any(|it| name.eq_ignore_ascii_case(it))),
            )
            .current_dir(self.scratch.path())
            .env("TMPDIR", self.scratch.path())
            .env("RESTIC_REPOSITORY", self.path())
            .env("RESTIC_PASSWORD", &*self.password);
        if let Some(s3) = &self.s3 {
            command.envs(credentials(s3)?).envs(
                s3.ca
                    .as_ref()
                    .map(path::absolute)
                    .transpose()?
                    .map(|it| ("RESTIC_CACERT", it)),
            );
        } else {
            command.envs(fast_key::find(&self.path()).map(|id| ("RESTIC_KEY_HINT", id)));
        }
        Ok(command)
    }
}

/// Fails unless a repository's keys authenticate a file as its `config`.
pub(crate) fn authenticate_config(
    repository: &Path,
    file: &Path,
    password: Zeroizing<String>,
    bundle: &Bundle,
) -> Result<()> {
    let trial = TempDir::with_prefix("gatehouse-")?;
    symlink(
        path::absolute(repository.join("keys"))?,
        trial.path().join("keys"),
    )?;
    std::fs::copy(file, trial.path().join("config"))?;
    let cancel = CancelToken::default();
    let restic = Restic::at(trial.path().into(), None, password, Some(bundle), &cancel)?;
    restic.run(&["--no-lock", "cat", "config"]).map(drop)
}

/// A scratch directory, and the binary.
fn install(bundle: Option<&Bundle>) -> Result<(TempDir, PathBuf)> {
    let scratch = TempDir::with_prefix("gatehouse-")?;
    let Some(bundle) = bundle else {
        return Ok((scratch, layout::program("restic").into()));
    };
    let binary = scratch.path().join("restic");
    let item = bundle
        .item("restic")
        .context("the bundle lacks restic: create a bundle with this version")?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o700)
        .open(&binary)?;
    io::copy(&mut bundle.reader(item)?, &mut file)?;
    Ok((scratch, binary))
}

/// Reads a bucket's credentials file, as environment variables. Given only the path, restic would ignore an invalid file and look
/// for credentials at a cloud's metadata address.
pub(crate) fn credentials(s3: &S3) -> Result<Vec<(&'static str, String)>> {
    let text = crate::model::input::read_as(&s3.credentials, |text, _| {
        Ok(Zeroizing::new(text.to_owned()))
    })?;
    parse_credentials(&text).with_context(|| {
        format!(
            "{} needs aws_access_key_id and aws_secret_access_key in its [default] profile",
            s3.credentials.display()
        )
    })
}

fn parse_credentials(text: &str) -> Option<Vec<(&'static str, String)>> {
    let lines = || text.lines().map(str::trim);
    let start = lines()
        .position(|it| it == "[default]")
        .map_or(0, |it| it + 1);
    let variable = |name: &'static str| {
        let mut pairs = lines()
            .skip(start)
            .take_while(|it| !it.starts_with('['))
            .filter_map(|it| it.split_once('='));
        let value = pairs
            .find(|it| it.0.trim().eq_ignore_ascii_case(name))?
            .1
            .trim()
            .trim_matches(['"', '\'']);
        (!value.is_empty()).then(|| (name, value.to_owned()))
    };
    let required = [
        variable("AWS_ACCESS_KEY_ID")?,
        variable("AWS_SECRET_ACCESS_KEY")?,
    ];
    Some(
        required
            .into_iter()
            .chain(variable("AWS_SESSION_TOKEN"))
            .collect(),
    )
}

fn output(pipe: &mut Pipe) -> Result<String> {
    pipe.close_input();
    let text = io::read_to_string(&mut *pipe)?;
    ensure!(pipe.exit_code()? == Some(0), "restic failed");
    Ok(text)
}

pub(crate) fn summary<T: DeserializeOwned>(output: &str) -> Result<T> {
    serde_json::from_str(output.lines().last().unwrap_or_default())
        .context("cannot parse restic's summary: use restic 0.17 or newer")
}

/// restic logs every retry, and then guesses at a missing repository.
fn first_cause(log: &str) -> String {
    let line = log.lines().find(|it| it.contains("retrying after"));
    let cause = line.and_then(|it| Some(it.split_once("retrying after")?.1.split_once(": ")?.1));
    cause.unwrap_or(log).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_backup_of_an_ordered_cluster_yields_the_cpu() {
        let policy = |target| {
            let restic = Restic::at(
                "r".into(),
                None,
                String::new().into(),
                None,
                &CancelToken::default(),
            );
            let shell = Restic {
                binary: "sh".into(),
                ..restic.unwrap()
            };
            let mut command = shell.with_priority_for(&target).program();
            let output = command.args(["-c", "chrt -p $$"]).output().unwrap();
            String::from_utf8(output.stdout).unwrap()
        };
        assert!(policy(Target::Ordered("k1".to_owned())).contains("SCHED_IDLE"));
        assert!(policy(Target::Cluster).contains("SCHED_OTHER"));
    }

    #[test]
    fn only_the_default_profile_is_used() {
        let other = "[other]\naws_access_key_id = x\naws_secret_access_key = y\n";
        for text in [
            &format!("{other}[default]\r\naws_secret_access_key = b=\r\naws_access_key_id=a"),
            "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY='b='",
        ] {
            assert_eq!(
                Vec::from_iter(parse_credentials(text).unwrap().into_iter().map(|it| it.1)),
                ["a", "b="]
            );
        }
        assert_eq!(parse_credentials(&format!("[default]\n{other}")), None);
    }
}
