//! Hosts that respond as those of a real cluster did, except for one injected fault.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use agent::call::Call;
use agent::facts::CommandFact;
use agent::protocol::{Answer, Request};
use anyhow::{Result, anyhow};
use config::cluster::ClusterSpec;

use crate::host::environment::CancelToken;
use crate::host::scripted;
use crate::host::site::Site;
use crate::model::bundle::Bundle;

/// What happens at a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Fails,
    Disconnects,
    /// It succeeds, and the operator presses Ctrl-C.
    Cancels,
}

/// Recorded calls, in their order.
#[derive(Clone)]
pub(super) struct Recording {
    /// Each call's [`key`], and its response.
    pub calls: Vec<(String, Answer)>,
    pub spec: ClusterSpec,
    pub bundle: Option<Arc<Bundle>>,
    script: Script,
}

/// Responds in place of the recording. It gets the call's [`key`], and can count the successful calls that contain a text.
type Script = fn(&str, &dyn Fn(&str) -> usize) -> Option<Answer>;

/// One replay.
#[derive(Debug)]
pub(super) struct Run {
    pub fault: Option<Fault>,
    pub result: Result<()>,
    /// Each call's [`key`], and whether it succeeded.
    calls: Vec<(String, bool)>,
}

impl Recording {
    /// Joins files of `tests/recordings`, for a cluster with this many masters.
    pub(super) fn of(names: &[&str], masters: usize) -> Self {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/recordings");
        let text = String::from_iter(
            names
                .iter()
                .map(|it| fs::read_to_string(directory.join(format!("{it}.jsonl"))).unwrap()),
        );
        let call = |line| {
            let (host, request, response): (String, Request, Answer) =
                serde_json::from_str(line).unwrap();
            (key(&host, &request), response)
        };
        let mut spec = all_hosts();
        spec.masters.truncate(masters);
        Self {
            calls: text.lines().map(call).collect(),
            spec,
            bundle: None,
            script: |_, _| None,
        }
    }

    pub(super) fn scripted(self, script: Script) -> Self {
        Self { script, ..self }
    }

    /// Replays without a fault, and then with each fault at each call in turn.
    pub(super) fn with_each_fault(&self, action: impl Fn(&Site<'_>) -> Result<()>) -> Vec<Run> {
        let clean = self.replay(None, &action);
        assert!(clean.result.is_ok(), "{clean:#?}");
        let mut runs = Vec::new();
        for (index, (key, _)) in clean.calls.iter().enumerate() {
            let repeats = count(&clean.calls[..index], key);
            for fault in [Fault::Fails, Fault::Disconnects, Fault::Cancels] {
                runs.push(self.replay(Some((key.clone(), repeats, fault)), &action));
            }
        }
        assert!(runs.iter().any(|it| it.result.is_err()));
        runs.push(clean);
        runs
    }

    /// `fault` strikes the call with this key, once that was made this many times before.
    pub(super) fn replay(
        &self,
        fault: Option<(String, usize, Fault)>,
        action: impl Fn(&Site<'_>) -> Result<()>,
    ) -> Run {
        let (log, cancel) = (Arc::new(Mutex::new(Vec::new())), CancelToken::default());
        let (recording, calls, token, planned) = (
            self.clone(),
            Arc::clone(&log),
            cancel.clone(),
            fault.clone(),
        );
        let positions = Mutex::new(BTreeMap::new());
        let mut environment = scripted::environment(move |host, request| {
            let (key, mut calls) = (key(host, request), calls.lock().unwrap());
            let fault = planned
                .as_ref()
                .filter(|it| it.0 == key && it.1 == count(&calls, &key))
                .map(|it| it.2);
            if fault == Some(Fault::Cancels) {
                token.cancel();
            }
            let response = match (fault, request) {
                (Some(Fault::Fails), Request::Run(_) | Request::Call(..)) => {
                    Ok(ended(1, "injected"))
                }
                (Some(Fault::Fails), _) => Err(anyhow!("injected")),
                (Some(Fault::Disconnects), _) => Err(anyhow!(scripted::LOST)),
                // The API server's readiness check, which precedes every request and is not recorded.
                (_, Request::Wait { .. }) => Ok(Answer::Nothing),
                _ if let Some(answer) =
                    (recording.script)(&key, &|text| successes(&calls, text)) =>
                {
                    Ok(answer)
                }
                _ => Ok(recording.respond(
                    &key,
                    positions
                        .lock()
                        .unwrap()
                        .entry(host.to_owned())
                        .or_default(),
                )),
            };
            let has_succeeded = response
                .as_ref()
                .is_ok_and(|it| !matches!(it, Answer::Ended(end) if end.status != Some(0)));
            calls.push((key, has_succeeded));
            Ok(response?)
        });
        environment.cancel = cancel;
        let mut site = Site::connect(&self.spec, self.bundle.as_deref(), &environment).unwrap();
        site.add(&all_hosts().masters).unwrap();
        let result = action(&site);
        Run {
            fault: fault.map(|it| it.2),
            result,
            calls: log.lock().unwrap().clone(),
        }
    }

    /// The next recorded response to this call, or else the last one. Immediate repetitions are recorded only once.
    fn respond(&self, key: &str, position: &mut usize) -> Answer {
        let matches = |index: &usize| self.calls.get(*index).is_some_and(|it| it.0 == key);
        let index = [*position, position.saturating_sub(1)]
            .into_iter()
            .chain(*position..self.calls.len())
            .find(matches)
            .or_else(|| (0..*position).rfind(matches));
        let index = index.unwrap_or_else(|| {
            panic!("not recorded: {key}\nrun: UPDATE_RECORDINGS=1 ./x test clusters operations::")
        });
        *position = (*position).max(index + 1);
        self.calls[index].1.clone()
    }
}

impl Run {
    pub(super) fn tried(&self, call: &str) -> bool {
        self.calls.iter().any(|it| it.0.contains(call))
    }

    pub(super) fn did(&self, call: &str) -> bool {
        self.count(call) > 0
    }

    pub(super) fn count(&self, call: &str) -> usize {
        successes(&self.calls, call)
    }

    /// `call` is tried only after `earlier` has succeeded this many times.
    #[track_caller]
    pub(super) fn assert_after(&self, call: &str, earlier: &str, times: usize) {
        if let Some(index) = self.calls.iter().position(|it| it.0.contains(call)) {
            assert!(
                successes(&self.calls[..index], earlier) >= times,
                "{call} before {earlier}: {self:#?}"
            );
        }
    }

    /// Each call is tried only after the one before it has succeeded, and success means that all of them have.
    #[track_caller]
    pub(super) fn assert_order(&self, order: &[&str]) {
        for pair in order.windows(2) {
            self.assert_after(pair[1], pair[0], 1);
        }
        assert!(
            self.result.is_err() || order.iter().all(|it| self.did(it)),
            "{order:?}: {self:#?}"
        );
    }
}

/// A command's result, with this text on the stream that its status suggests.
pub(super) fn ended(status: i32, text: &str) -> Answer {
    let [stdout, stderr] = if status == 0 { [text, ""] } else { ["", text] }.map(str::to_owned);
    Answer::Ended(CommandFact {
        status: Some(status),
        stdout,
        stderr,
    })
}

fn successes(calls: &[(String, bool)], text: &str) -> usize {
    calls
        .iter()
        .filter(|it| it.1 && it.0.contains(text))
        .count()
}

fn count(calls: &[(String, bool)], key: &str) -> usize {
    calls.iter().filter(|it| it.0 == key).count()
}

/// A call in one line, without what differs from run to run.
fn key(host: &str, request: &Request) -> String {
    const VARYING: [&str; 5] = [
        "/store/",
        ".before-",
        "--bump-revision=",
        "--initial-cluster-token=",
        "--timeout=",
    ];
    let stable = |word: &String| {
        word[..VARYING
            .iter()
            .find_map(|it| Some(word.find(it)? + it.len()))
            .unwrap_or(word.len())]
            .to_owned()
    };
    match request {
        Request::Run(command) => format!(
            "{host}: {}",
            Vec::from_iter(command.line.iter().map(stable)).join(" ")
        ),
        Request::Call(Call::List(list), _) => format!(
            "{host}: list {} {} {} {}",
            list.paths.join(","),
            list.labels,
            list.fields,
            list.columns.len()
        ),
        Request::Call(Call::Patch(path, patch), _) => format!("{host}: patch {path} {patch}"),
        Request::Call(call, _) => format!("{host}: {call:?}"),
        Request::Edge(task) => format!("{host}: {task:?}"),
        Request::Write(files) => format!("{host}: write {}", files[0].path),
        Request::Unit { name, action } => format!("{host}: {action:?} {name}"),
        other => format!(
            "{host}: {}",
            format!("{other:?}").split([' ', '(']).next().unwrap()
        ),
    }
}

fn all_hosts() -> ClusterSpec {
    const TEXT: &str = "
name: acme-7
plan: clustered
version: 1.34.3
masters: [{name: m1, address: 192.0.2.1}, {name: m2, address: 192.0.2.2}]
workers: [{name: w1, address: 192.0.2.3}, {name: w2, address: 192.0.2.4}]
dns: {zone: k8s.example.org}
routers: [{name: edge-1, addresses: [192.0.2.9]}]
registry: {addresses: ['https://127.0.0.1:1'], credentials: {token: unused}}
";
    ClusterSpec::parse(TEXT, Path::new("/cluster.yaml")).unwrap()
}
