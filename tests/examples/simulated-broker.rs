//! The real broker with simulated hosts: its driver and its provider pass every call to `harness::broker::World`.
//!
//! ```text
//! simulated-broker serve SOCKET FILE      as `provisioner serve --file FILE`
//! simulated-broker provider SOCKET VERB   the provider command
//! simulated-broker key FILE               writes a key for `backups.key`
//! ```

use std::io::{BufRead as _, BufReader, Write as _, stdin, stdout};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::Ordering;

use age::secrecy::ExposeSecret as _;
use anyhow::{Context as _, Result, bail};
use broker::driver::{
    BackupReport, BackupRules, Context, Credentials, Driver, ReleaseFeatures, Report, RestorePoint,
    SupersededBackup, Target, VolumeChange,
};
use broker::hosts::provider::NO_CAPACITY;
use broker::model::failure::{Failure, FailureKind};
use broker::model::parameters::Access;
use broker::model::record::VolumeRequest;
use broker::service::Service;
use config::broker::Release;
use daemon::logging::{self, LogFormat};
use daemon::process::idle_command;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value, json};

fn main() -> Result<ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", socket, file] => {
            let (service, driver) = (Service::load(file.as_ref())?, Simulated(socket.into()));
            service.check(&driver)?;
            let logs = logging::start(LogFormat::Auto, None, None)?;
            let result = service.run(Box::new(driver));
            logs.finish();
            result?;
        }
        ["provider", socket, verb] => {
            let request = serde_json::from_reader(stdin())?;
            match exchange::<Value>(socket.as_ref(), verb, request, None)? {
                Ok(response) => writeln!(stdout(), "{response}")?,
                Err(it) if it.kind == FailureKind::NoCapacity => return Ok(NO_CAPACITY.into()),
                Err(failure) => return Err(failure.into()),
            }
        }
        ["key", file] => {
            let key = age::pq::Identity::generate().to_string();
            std::fs::write(file, key.expose_secret())?;
        }
        _ => bail!("usage: simulated-broker serve SOCKET FILE | provider SOCKET VERB | key FILE"),
    }
    Ok(ExitCode::SUCCESS)
}

/// Sends one call as a line of JSON, and serves the world's calls of `context` until the result arrives.
fn exchange<T: DeserializeOwned>(
    socket: &Path,
    verb: &str,
    mut request: Value,
    context: Option<&dyn Context>,
) -> Result<Result<T, Failure>> {
    let stream = UnixStream::connect(socket)?;
    let send = |value: &Value| (&stream).write_all(format!("{value}\n").as_bytes());
    request["verb"] = json!(verb);
    request["pid"] = json!(std::process::id());
    send(&request)?;
    for line in BufReader::new(&stream).lines() {
        let (name, value): (String, Value) = serde_json::from_str(&line?)?;
        let text = value.as_str().unwrap_or_default();
        send(&match (name.as_str(), context) {
            ("result", _) => return Ok(from_value(value)?),
            ("cancelled", _) => {
                json!(context.is_some_and(|it| it.cancelled().load(Ordering::Relaxed)))
            }
            ("progress", Some(context)) => {
                context.progress(text);
                Value::Null
            }
            ("approve", Some(context)) => json!(context.approve(value == true)),
            ("confirm", Some(context)) => {
                let (node, facts): (String, _) = from_value(value.clone())?;
                json!(context.confirm_removal(&node, &facts).err())
            }
            ("resize", Some(context)) => json!(context.resize(text).err()),
            ("run", _) => json!(idle_command("sh").args(["-c", text]).status()?.success()),
            _ => bail!("unexpected message {name}"),
        })?;
    }
    None.context("the world closed the connection")
}

struct Simulated(PathBuf);

impl Simulated {
    fn call<T: DeserializeOwned>(
        &self,
        verb: &str,
        target: &Target,
        mut request: Value,
        context: Option<&dyn Context>,
    ) -> Result<T, Failure> {
        request["cluster"] = json!(target.name);
        request["target"] = json!(target);
        exchange(&self.0, verb, request, context)
            .map_err(|error| Failure::new(FailureKind::Step, format!("{error:#}")))?
    }
}

impl Driver for Simulated {
    fn validate(&self, target: &Target) -> Result<(), Failure> {
        let parsed = config::cluster::ClusterSpec::parse(&target.file, &target.base);
        parsed
            .map(drop)
            .map_err(|errors| Failure::new(FailureKind::Invalid, errors.report()))
    }

    /// A simulated bundle is only a name, which says what it has.
    fn features(&self, release: &Release) -> Result<ReleaseFeatures, Failure> {
        let name = release
            .bundle
            .file_name()
            .unwrap_or_default()
            .to_string_lossy();
        Ok(ReleaseFeatures {
            is_installable: true,
            verifies_tokens: name.contains("with-tokens"),
            has_gateway: !name.contains("without-gateway"),
            uses_data_disks: false,
        })
    }

    fn apply(&self, target: &Target, context: &dyn Context) -> Result<(), Failure> {
        self.call("apply", target, json!({}), Some(context))
    }

    fn maintain(
        &self,
        target: &Target,
        _: Option<config::broker::Window>,
        context: &dyn Context,
    ) -> Result<(), Failure> {
        self.call("maintain", target, json!({}), Some(context))
    }

    fn check(&self, target: &Target, context: &dyn Context) -> Result<Report, Failure> {
        self.call("check", target, json!({}), Some(context))
    }

    fn backup(
        &self,
        target: &Target,
        file: Option<&Path>,
        _: &BackupRules,
        context: &dyn Context,
    ) -> Result<BackupReport, Failure> {
        self.call::<()>("backup", target, json!({"file": file}), Some(context))?;
        Ok(BackupReport::default())
    }

    fn change_volumes(
        &self,
        target: &Target,
        change: &VolumeChange<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure> {
        if let VolumeRequest::Restore { .. } = change.request {
            return self.call("restore-volumes", target, json!({}), Some(context));
        }
        Err(Failure::new(
            FailureKind::Rejected,
            "the cluster has no volumes",
        ))
    }

    fn rescue_volumes(
        &self,
        _: &Target,
        _: &str,
        _: &[String],
        _: &dyn Context,
    ) -> Result<(), Failure> {
        Err(Failure::new(
            FailureKind::Rejected,
            "the cluster has no volumes",
        ))
    }

    fn back_up_superseded(
        &self,
        _: &Target,
        _: &SupersededBackup<'_>,
        _: &dyn Context,
    ) -> Result<Vec<String>, Failure> {
        Err(Failure::new(
            FailureKind::Rejected,
            "the cluster has no volumes",
        ))
    }

    fn restore_points(&self, _: &str) -> Result<Vec<RestorePoint>, Failure> {
        Ok(Vec::new())
    }

    fn restore(&self, target: &Target, file: &Path, context: &dyn Context) -> Result<(), Failure> {
        self.call("restore", target, json!({"file": file}), Some(context))
    }

    fn purge(&self, target: &Target) -> Result<(), Failure> {
        self.call("purge", target, json!({}), None)
    }

    fn destroy(&self, target: &Target, context: &dyn Context) -> Result<(), Failure> {
        self.call("destroy", target, json!({}), Some(context))
    }

    fn grant(
        &self,
        target: &Target,
        name: &str,
        access: &Access,
        context: &dyn Context,
    ) -> Result<Credentials, Failure> {
        let request = json!({"name": name, "access": access});
        self.call("grant", target, request, Some(context))
    }

    fn revoke(&self, target: &Target, name: &str, context: &dyn Context) -> Result<(), Failure> {
        self.call("revoke", target, json!({"name": name}), Some(context))
    }
}
