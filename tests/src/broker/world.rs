//! Serves the driver and provider calls of brokers on a Unix socket, and lets a test interfere with each step.

use std::cell::RefCell;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::state::{State, Verb};
use super::{effects, until};
use crate::folder::Folder;

/// Simulated hosts and clusters. They outlive broker processes, and end with their last [`super::Broker`].
pub struct World {
    state: Mutex<State>,
    rules: Mutex<Vec<Weak<Rule>>>,
    brokers: AtomicUsize,
    folder: Folder,
}

/// A point in a call at which a [`Hook`] runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step {
    /// The call.
    pub verb: Verb,
    /// The cluster's name.
    pub cluster: String,
    /// The node, if the step concerns one.
    pub node: String,
    /// How far the call is.
    pub moment: Moment,
}

/// How far a call is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Moment {
    /// It has had no effect.
    Before,
    /// It is about to change [`Step::node`].
    During,
    /// It has had its effect, and the broker has no response yet.
    After,
}

/// What a [`Hook`] does to a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Nothing.
    Proceed,
    /// Fails the call with this `FailureKind`, such as `step` or `no-capacity`.
    Fail(&'static str),
    /// Fails the call on a lock of this `LockHolder`: `broker` or `operator`.
    Locked(&'static str),
    /// Waits until the hook is dropped or the call is cancelled.
    Wait,
    /// As [`Action::Wait`], while the broker's task runs this shell script again and again, as the provisioner runs restic.
    Run(&'static str),
}

/// Interferes with calls until it is dropped.
#[must_use]
pub struct Hook(Arc<Rule>);

struct Rule {
    decide: Box<dyn Fn(&Step) -> Action + Send + Sync>,
    hits: AtomicUsize,
}

/// One call in progress. Its errors are `Failure`s, as JSON.
pub(super) struct Call<'a> {
    pub(super) world: &'a World,
    pub(super) verb: Verb,
    pub(super) cluster: &'a str,
    pub(super) request: &'a Value,
    stream: RefCell<BufReader<UnixStream>>,
}

impl World {
    /// An empty world.
    #[must_use]
    pub fn new() -> Arc<Self> {
        let world = Arc::new(Self {
            state: Mutex::default(),
            rules: Mutex::default(),
            brokers: AtomicUsize::new(0),
            folder: Folder::new("world").expect("/tmp is writable"),
        });
        let listener = UnixListener::bind(world.socket()).expect("the path is free");
        let weak = Arc::downgrade(&world);
        thread::spawn(move || {
            while let (Ok((stream, _)), Some(world)) = (listener.accept(), weak.upgrade()) {
                thread::spawn(move || world.serve(stream));
            }
        });
        world
    }

    /// Locks the state. Calls wait meanwhile.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a condition.
    pub fn wait(&self, what: &str, mut holds: impl FnMut(&mut State) -> bool) {
        until(what, || holds(&mut self.state()).then_some(()));
    }

    /// Runs `decide` at every step, in the call's thread and without the state's lock.
    pub fn hook(&self, decide: impl Fn(&Step) -> Action + Send + Sync + 'static) -> Hook {
        let rule = Arc::new(Rule {
            decide: Box::new(decide),
            hits: AtomicUsize::new(0),
        });
        let mut rules = self.rules.lock().unwrap_or_else(PoisonError::into_inner);
        rules.push(Arc::downgrade(&rule));
        Hook(rule)
    }

    /// Fails such calls before their effect. An empty name stands for all clusters.
    pub fn fail(&self, verb: Verb, cluster: &str, kind: &'static str) -> Hook {
        self.before(verb, cluster, Action::Fail(kind))
    }

    /// Holds such calls before their effect. An empty name stands for all clusters.
    pub fn block(&self, verb: Verb, cluster: &str) -> Hook {
        self.before(verb, cluster, Action::Wait)
    }

    /// Applies `action` to such calls before their effect. An empty name stands for all clusters.
    pub fn before(&self, verb: Verb, cluster: &str, action: Action) -> Hook {
        let cluster = cluster.to_owned();
        self.hook(move |step| {
            let is_meant = step.verb == verb && (cluster.is_empty() || step.cluster == cluster);
            match is_meant && step.moment == Moment::Before {
                true => action,
                false => Action::Proceed,
            }
        })
    }

    /// `backups.directory` of its brokers.
    #[must_use]
    pub fn backups(&self) -> PathBuf {
        self.directory().join("backups")
    }

    /// A cluster's backup files, oldest first.
    #[must_use]
    pub fn backups_of(&self, cluster: &str) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.backups().join(cluster)).into_iter();
        let mut files: Vec<_> = entries.flatten().flatten().map(|it| it.path()).collect();
        files.retain(|it| it.is_file());
        files.sort();
        files
    }

    pub(super) fn add_broker(&self) {
        self.brokers.fetch_add(1, Ordering::SeqCst);
    }

    /// The thread of a call may hold the world until the process exits, so `Drop` cannot be relied on to remove its files.
    pub(super) fn remove_broker(&self) {
        if self.brokers.fetch_sub(1, Ordering::SeqCst) == 1 {
            // A backup that is being written makes the removal fail.
            until("the world's files are removed", || {
                crate::folder::remove(self.directory()).ok()
            });
        }
    }

    pub(super) fn directory(&self) -> &Path {
        self.folder.path()
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.directory().join("socket")
    }

    fn serve(&self, stream: UnixStream) -> Option<()> {
        let (mut stream, mut line) = (BufReader::new(stream), String::new());
        stream.read_line(&mut line).ok()?;
        let request: Value = serde_json::from_str(&line).ok()?;
        let call = Call {
            world: self,
            verb: serde_json::from_value(request["verb"].clone()).ok()?,
            cluster: request["cluster"].as_str()?,
            request: &request,
            stream: RefCell::new(stream),
        };
        call.send("result", json!(effects::run(&call)))
    }
}

impl Hook {
    /// How many steps it has failed or held.
    #[must_use]
    pub fn hits(&self) -> usize {
        self.0.hits.load(Ordering::SeqCst)
    }

    /// Waits until it has failed or held a step.
    pub fn wait_for_hit(&self) {
        until("a call reaches the hook", || {
            (self.hits() > 0).then_some(())
        });
    }
}

impl Call<'_> {
    /// Runs the hooks. As the provisioner does, the call then stops if it is cancelled and has work left.
    pub(super) fn step(&self, moment: Moment, node: &str) -> Result<(), Value> {
        let step = Step {
            verb: self.verb,
            cluster: self.cluster.to_owned(),
            node: node.to_owned(),
            moment,
        };
        let rules = self.world.rules.lock();
        let rules = rules.unwrap_or_else(PoisonError::into_inner).clone();
        for weak in rules {
            let Some(rule) = weak.upgrade() else { continue };
            let action = (rule.decide)(&step);
            rule.hits
                .fetch_add((action != Action::Proceed).into(), Ordering::SeqCst);
            drop(rule);
            if let Action::Fail(kind) = action {
                return Err(failure(kind, "injected by the test"));
            }
            if let Action::Locked(holder) = action {
                let mut locked = failure("locked", "a lock of the test");
                locked["lock_holder"] = json!(holder);
                return Err(locked);
            }
            while action != Action::Proceed && weak.strong_count() > 0 {
                self.check_cancelled()?;
                if let Action::Run(script) = action {
                    self.context("run", json!(script))?;
                }
                thread::sleep(Duration::from_millis(20));
            }
        }
        match moment {
            Moment::After => Ok(()),
            _ => self.check_cancelled(),
        }
    }

    /// Calls the driver's `Context`.
    pub(super) fn context(&self, name: &str, value: Value) -> Result<Value, Value> {
        let exchange = || {
            let mut line = String::new();
            self.send(name, value)?;
            self.stream.borrow_mut().read_line(&mut line).ok()?;
            serde_json::from_str(&line).ok()
        };
        exchange().ok_or_else(|| failure("cancelled", "the broker has died"))
    }

    fn check_cancelled(&self) -> Result<(), Value> {
        match self.context("cancelled", Value::Null)? == true {
            true => Err(failure("cancelled", "cancelled")),
            false => Ok(()),
        }
    }

    fn send(&self, name: &str, value: Value) -> Option<()> {
        let line = format!("{}\n", json!([name, value]));
        let mut stream = self.stream.borrow_mut();
        stream.get_mut().write_all(line.as_bytes()).ok()
    }
}

pub(super) fn failure(kind: &str, message: &str) -> Value {
    json!({"kind": kind, "message": message})
}
