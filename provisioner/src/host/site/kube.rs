//! The Kubernetes API, as the cluster's administrator: the agent's client or `kubectl`, on a master.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use agent::call::Call;
use agent::protocol::Request;
use agent::storage::volume::Volume;
use anyhow::{Context as _, Result};
use config::cluster::Version;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{COMMAND_SECONDS, Refusal, Site};
use crate::host::wait::Wait;
use crate::model::error::Error;
use crate::model::kube::{self, Selection, Summary, Workload};
use crate::model::render::admin::{self, kubectl};

/// How long API servers may be too busy to answer.
const API_PATIENCE: Duration = Duration::from_secs(60);

/// How long one run of `kubectl drain` takes at most. Between runs, a drain reports what blocks it and can be cancelled.
const DRAIN_SLICE: Duration = Duration::from_secs(20);

/// A ServiceAccount's token. It has no `Debug`, which would put it into logs.
#[derive(Deserialize)]
pub(crate) struct Token {
    pub token: String,
    /// `2026-12-18T01:54:58Z`. An API server may shorten the requested lifetime.
    #[serde(rename = "expirationTimestamp")]
    pub expires: String,
}

/// Every request to the API. Each fails if no API server is ready, or with the server's message.
#[derive(Clone, Copy)]
pub(crate) struct Kube<'a> {
    site: &'a Site<'a>,
    /// `None`: each call looks for one.
    master: Option<&'a str>,
}

impl<'a> Kube<'a> {
    pub(super) fn new(site: &'a Site<'a>) -> Self {
        Self { site, master: None }
    }

    /// Uses this master, without waiting for its API server.
    #[must_use]
    pub(crate) fn on(self, master: &'a str) -> Self {
        Self {
            master: Some(master),
            ..self
        }
    }

    pub(crate) fn list<T>(self, selection: &Selection<T>) -> Result<Vec<T>> {
        // A caller that has chosen a master wants a quick result.
        let seconds = if self.master.is_some() {
            30
        } else {
            COMMAND_SECONDS
        };
        let output = self.call(selection.call(), seconds)?;
        selection
            .parse(&output)
            .with_context(|| format!("cannot parse the list of {}", selection.kinds()))
    }

    /// The selected object, if it exists.
    pub(crate) fn get<T>(self, selection: &Selection<T>) -> Result<Option<T>> {
        Ok(self.list(selection)?.pop())
    }

    /// Creates or updates objects.
    pub(crate) fn apply(self, objects: &[Value]) -> Result<()> {
        // kubectl knows the built-in types. Reading the API server's description of them takes longer than all the rest.
        self.run(
            &["apply", "--openapi-patch=false", "-f", "-"],
            &kube::list_text(objects),
        )
        .map(drop)
    }

    /// As [`Kube::apply`], without a copy of each object in an annotation. `file` is on the master, or `-` for `input`.
    pub(crate) fn apply_server_side(self, file: &str, input: &str) -> Result<()> {
        self.run(
            &["apply", "--server-side", "--force-conflicts", "-f", file],
            input,
        )
        .map(drop)
    }

    pub(crate) fn create(self, objects: &[Value]) -> Result<()> {
        self.run(
            &["create", "--validate=false", "-f", "-"],
            &kube::list_text(objects),
        )
        .map(drop)
    }

    /// Creates an object, or merges it into the existing one. Unlike [`Kube::apply`], it starts no process and removes no field.
    pub(crate) fn create_or_patch(self, resource: &str, object: &Value) -> Result<()> {
        let namespace = object["metadata"]["namespace"].as_str();
        let name = object["metadata"]["name"]
            .as_str()
            .context("the object has no name")?;
        let creation = Call::Post(kube::path(resource, namespace), object.clone());
        match self.call(creation, COMMAND_SECONDS) {
            Err(error) if Refusal::status(&error) == Some(409) => {
                self.patch(resource, namespace, name, object)
            }
            result => result.map(drop),
        }
    }

    /// Why the API would not create these objects; empty if it would.
    pub(crate) fn dry_run(self, objects: &[Value]) -> Result<Vec<String>> {
        let line = kubectl(&["create", "--dry-run=server", "--validate=false", "-f", "-"]);
        let end = self
            .site
            .try_run(&self.master()?, line, &kube::list_text(objects), 60)?;
        Ok(match end.status {
            Some(0) => Vec::new(),
            _ => end
                .stderr
                .trim_end()
                .split('\n')
                .map(str::to_owned)
                .collect(),
        })
    }

    /// Applies a JSON merge patch, in which `null` removes a key.
    pub(crate) fn patch(
        self,
        resource: &str,
        namespace: Option<&str>,
        name: &str,
        patch: &Value,
    ) -> Result<()> {
        let path = kube::path(resource, namespace) + &kube::segment(name);
        self.call(Call::Patch(path, patch.clone()), COMMAND_SECONDS)
            .map(drop)
    }

    /// As [`Kube::patch`], for an object's status.
    pub(crate) fn patch_status(
        self,
        resource: &str,
        namespace: &str,
        name: &str,
        status: &Value,
    ) -> Result<()> {
        let path = kube::path(resource, Some(namespace)) + &kube::segment(name) + "/status";
        let patch = json!({"status": status});
        self.call(Call::Patch(path, patch), COMMAND_SECONDS)
            .map(drop)
    }

    /// Starts to delete objects, and returns whether there were any.
    pub(crate) fn delete<T>(self, selection: &Selection<T>) -> Result<bool> {
        self.delete_with(selection, &[])
    }

    /// Deletes pods whose kubelet cannot confirm that they have stopped.
    pub(crate) fn force_delete(self, pods: &Selection<kube::Pod>) -> Result<()> {
        self.delete_with(pods, &["--force", "--grace-period=0"])
            .map(drop)
    }

    /// Starts to delete the objects of a JSON or YAML text.
    pub(crate) fn delete_listed(self, text: &str) -> Result<()> {
        self.run(
            &["delete", "--ignore-not-found", "--wait=false", "-f", "-"],
            text,
        )
        .map(drop)
    }

    /// As [`Kube::delete`], and waits until they are gone.
    pub(crate) fn delete_and_wait(
        self,
        selection: &Selection<Summary>,
        wait: Wait<'_>,
    ) -> Result<bool> {
        let existed = self.delete(selection)?;
        if existed {
            self.wait_until_gone(selection, wait)?;
        }
        Ok(existed)
    }

    /// Deletes a resource's objects that have a label, in one namespace or in all, and waits until they are gone. Returns
    /// whether there were any. Unlike [`Kube::delete_and_wait`], it starts no process.
    pub(crate) fn delete_labelled(
        self,
        resource: &str,
        namespace: Option<&str>,
        label: &str,
        wait: Wait<'_>,
    ) -> Result<bool> {
        let mut selection = kube::names(resource).label(label);
        if let Some(namespace) = namespace {
            selection = selection.namespace(namespace);
        }
        let found = self.list(&selection)?;
        if found.is_empty() {
            return Ok(false);
        }
        // The API deletes a collection in only one namespace at a time.
        let collections = found.iter().map(|object| {
            let is_namespaced = !object.namespace.is_empty();
            kube::path(resource, is_namespaced.then_some(object.namespace.as_str()))
        });
        for path in BTreeSet::from_iter(collections) {
            let labels = label.to_owned();
            self.call(Call::DeleteCollection { path, labels }, COMMAND_SECONDS)?;
        }
        self.wait_until_gone(&selection, wait)?;
        Ok(true)
    }

    /// Waits until none of these objects is terminating, and names the finalizers that hold them.
    pub(crate) fn wait_until_gone(
        self,
        selection: &Selection<Summary>,
        wait: Wait<'_>,
    ) -> Result<()> {
        wait.require(|| {
            Ok(self
                .list(selection)?
                .iter()
                .filter_map(Summary::deletion_obstacle)
                .collect())
        })
    }

    /// Cordons a node, and evicts its pods as their disruption budgets allow. `is_forced` deletes them instead.
    pub(crate) fn drain(self, node: &str, timeout: Duration, is_forced: bool) -> Result<()> {
        let clock = &self.site.environment.clock;
        let deadline = clock.now() + timeout;
        let was_cut_short = Cell::new(false);
        let attempt = || {
            let start = clock.now();
            // A very short run would end before kubectl learns what blocks it.
            let slice = (deadline - start).clamp(timeout.min(DRAIN_SLICE / 2), DRAIN_SLICE);
            let seconds = slice.as_secs_f64().ceil().max(1.0) as u64;
            let limit = format!("--timeout={seconds}s");
            let mut arguments = vec![
                "drain",
                node,
                "--ignore-daemonsets",
                "--force",
                "--delete-emptydir-data",
                &limit,
            ];
            if is_forced {
                arguments.extend(["--disable-eviction", "--grace-period=30"]);
            }
            let result = self.run_line(&kubectl(&arguments), "", seconds + 60);
            was_cut_short.set((clock.now() - start).as_secs() >= seconds);
            result.map(drop)
        };
        self.site
            .poll(node, "its pods to leave", timeout)
            .retry_if(|_| was_cut_short.get(), attempt)?
    }

    /// Starts to delete a pod, if its disruption budget allows it.
    pub(crate) fn evict(self, pod: &kube::Pod) -> Result<()> {
        let path = format!(
            "/api/v1/namespaces/{}/pods/{}/eviction",
            pod.namespace, pod.name
        );
        let version = if self.site.spec.version.minor < 22 {
            "policy/v1beta1"
        } else {
            "policy/v1"
        };
        let eviction =
            json!({"apiVersion": version, "kind": "Eviction", "metadata": {"name": pod.name}});
        self.run(
            &["create", "--raw", &path, "-f", "-"],
            &eviction.to_string(),
        )
        .map(drop)
    }

    /// The volumes that Gatehouse provides.
    pub(crate) fn volumes(self) -> Result<Vec<Volume>> {
        Ok(self
            .list(&kube::objects("persistentvolumes"))?
            .iter()
            .filter_map(Volume::parse)
            .collect())
    }

    /// Deletes a PersistentVolume despite its finalizers, and creates its successor, if any, which its claim binds to again.
    ///
    /// It is one command, which finishes even if the provisioner is killed.
    pub(crate) fn replace_volume(self, name: &str, successor: Option<&Value>) -> Result<()> {
        const SCRIPT: &str = r#"new=$(cat)
"$@" delete persistentvolume "$0" --ignore-not-found --wait=false || exit
for attempt in $(seq 30); do
    "$@" patch persistentvolume "$0" --type=merge --patch='{"metadata":{"finalizers":null}}' 2>&1
    [ -z "$new" ] || printf %s "$new" | "$@" create --validate=false --filename=- && exit
    sleep 2
done
exit 1"#;
        if let Some(successor) = successor {
            // Admission comes before the conflict with the old object.
            let path = kube::path("persistentvolumes", None) + "?dryRun=All";
            if let Err(error) = self.call(Call::Post(path, successor.clone()), COMMAND_SECONDS)
                && Refusal::status(&error) != Some(409)
            {
                return Err(error);
            }
        }
        let shell = ["sh", "-c", SCRIPT, name].map(str::to_owned).to_vec();
        let input = successor.map(Value::to_string).unwrap_or_default();
        self.run_line(&[shell, kubectl(&[])].concat(), &input, COMMAND_SECONDS)
            .map(drop)
    }

    /// Starts to replace a workload's pods.
    pub(crate) fn restart(self, workload: &Workload) -> Result<()> {
        self.run(
            &[
                "rollout",
                "restart",
                &workload.reference(),
                "--namespace",
                &workload.metadata.namespace,
            ],
            "",
        )
        .map(drop)
    }

    /// Waits until all pods of a workload are current and ready.
    pub(crate) fn wait_for_rollout(self, workload: &Workload, seconds: u64) -> Result<()> {
        let name = workload.reference();
        let line = kubectl(&[
            "rollout",
            "status",
            &name,
            "--namespace",
            &workload.metadata.namespace,
            "--timeout=4s",
        ]);
        self.site.wait(
            &self.master()?,
            &format!("{name} to be ready"),
            line,
            seconds,
        )
    }

    /// Runs a command in a container, and returns its output.
    pub(crate) fn exec(
        self,
        [namespace, pod, container]: [&str; 3],
        command: &[&str],
        seconds: u64,
    ) -> Result<String> {
        let exec = [
            "exec",
            "--namespace",
            namespace,
            pod,
            "--container",
            container,
            "--",
        ];
        self.run_line(&kubectl(&[&exec, command].concat()), "", seconds)
    }

    /// Issues a token for a ServiceAccount.
    pub(crate) fn token(self, namespace: &str, account: &str, lifetime: Duration) -> Result<Token> {
        #[derive(Deserialize)]
        struct Response {
            status: Token,
        }
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
        let spec = json!({"expirationSeconds": lifetime.as_secs()});
        let request =
            json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
        let response = self.call(Call::Post(path, request), COMMAND_SECONDS)?;
        // serde's error may quote the token.
        let response = serde_json::from_str::<Response>(&response).ok();
        Ok(response
            .context("the API server returned an unexpected response to a TokenRequest")?
            .status)
    }

    /// Checks that a GET of this path succeeds within 3 seconds.
    pub(crate) fn probe(self, path: &str) -> Result<()> {
        self.call(Call::Get(path.to_owned()), 6).map(drop)
    }

    /// The API server's version, if it responds.
    pub(crate) fn version(self) -> Option<Version> {
        admin::version(&self.call(Call::Get("/version".to_owned()), 10).ok()?)
    }

    /// The cluster's CA bundle, as PEM.
    pub(crate) fn cluster_ca(self) -> Result<String> {
        admin::cluster_ca(&self.run(&admin::CLUSTER_CA, "")?)
    }

    /// Stores every Secret again. Their contents do not leave the master.
    pub(crate) fn rewrite_secrets(self, seconds: u64) -> Result<()> {
        const SCRIPT: &str =
            r#""$@" get secrets --all-namespaces --output=json | "$@" replace --filename=-"#;
        let shell = ["sh", "-c", SCRIPT, "sh"].map(str::to_owned).to_vec();
        self.run_line(&[shell, kubectl(&[])].concat(), "", seconds)
            .map(drop)
    }

    fn delete_with<T>(self, selection: &Selection<T>, flags: &[&str]) -> Result<bool> {
        let mut line = [kubectl(&["delete"]), selection.arguments()].concat();
        line.extend(
            ["--wait=false", "--output=name"]
                .iter()
                .chain(flags)
                .map(|&it| it.to_owned()),
        );
        // Without a match, it prints a sentence instead of KIND/NAME.
        Ok(self.run_line(&line, "", COMMAND_SECONDS)?.contains('/'))
    }

    fn call(self, call: Call, seconds: u64) -> Result<String> {
        self.site.ask(&self.master()?, call, seconds)
    }

    fn run(self, arguments: &[&str], input: &str) -> Result<String> {
        self.run_line(&kubectl(arguments), input, COMMAND_SECONDS)
    }

    fn run_line(self, line: &[String], input: &str, seconds: u64) -> Result<String> {
        let line = Vec::from_iter(line.iter().map(String::as_str));
        self.site.run_for(&self.master()?, &line, input, seconds)
    }

    /// A master whose API server answers. One on a busy host is waited for.
    ///
    /// # Errors
    /// If none does in time.
    pub(crate) fn master(self) -> Result<String> {
        if let Some(master) = self.master {
            return Ok(master.to_owned());
        }
        // Looked at once: another master may answer.
        let asked = Request::Wait {
            what: "its API server".to_owned(),
            probe: admin::api_answers(),
            unit: None,
            seconds: 0,
        };
        let first = self.site.masters().next().context("there is no master")?;
        let probe = |master: &str| {
            self.site
                .call(master, asked.clone())
                .map(|_| master.to_owned())
        };
        let any = || {
            self.site
                .masters()
                .skip(1)
                .fold(probe(first), |found, it| found.or_else(|_| probe(it)))
        };
        self.site
            .poll(first, "an API server", API_PATIENCE)
            .retry(any)?
            .context(Error::Unreachable("no API server is ready".to_owned()))
    }
}
