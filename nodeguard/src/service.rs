//! The daemon: waits until something may have happened, and has the guard look.
//!
//! One thread. Whatever the guard does takes milliseconds, so nothing here needs another one but
//! the looks at files, which may hang on a network file system.

#[allow(
    unsafe_code,
    reason = "tokio cannot check that a descriptor stays open; each call says why it does"
)]
mod announced;
mod metrics_page;
mod probe;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use daemon::control::{Listener, read_request};
use daemon::notify::{READY, STOPPING, notify};
use daemon::page;
use daemon::watch::{WatchOptions, Watcher};
use http::StatusCode;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::control::{self, Answer, MAX_LINE, Question};
use crate::guard::Guard;
use metrics_page::MetricsPage;

/// How often the guard looks without being told to. What nobody announces, such as a detached BPF
/// link, is mended within this time; it promises a second.
const LOOK: Duration = Duration::from_millis(400);

/// How often devices are looked at without being told to: an announcement may be lost, and what
/// refused BPF (somebody else's XDP program, say) may be gone.
const DEVICE_LOOK: Duration = Duration::from_secs(10);

/// Announcements within this time are looked at together: kube-proxy rewrites its rules in bursts.
const GATHER: Duration = Duration::from_millis(50);

/// How long a client of the control socket may take.
const PATIENCE: Duration = Duration::from_secs(5);

/// Questions that wait for the loop.
const QUESTIONS: usize = 16;

const INDEX: &str = "Gatehouse node guard\n\n/metrics  metrics in the Prometheus text format\n/healthz  200 \
     while isolated ports are blocked\n/status   the output of `nodeguard status --json`\n";

type Asked = (Question, oneshot::Sender<Answer>);

/// Serves until SIGTERM or SIGINT. Everything stays enforced when it returns.
///
/// # Errors
/// If the control socket cannot be had.
pub fn serve(guard: Guard) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    runtime.block_on(run(guard))
}

async fn run(guard: Guard) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let hangup = signal(SignalKind::hangup())?;
    let mut ruleset_changes = announced::ruleset()?;
    let device_changes = announced::devices()?;
    let (sources, folder) = (guard.sources(), guard.config().runtime.clone());
    let guard = Arc::new(Mutex::new(guard));
    let mut watcher = Watcher::new(hangup, WatchOptions::default(), sources);
    let (ask, mut questions) = mpsc::channel(QUESTIONS);
    let socket = control::path(&folder);
    let listener =
        Listener::bind(&socket).with_context(|| format!("control socket {}", socket.display()))?;
    let listening = tokio::spawn(answer_questions(listener, ask));
    let probing = tokio::spawn(probe::run(Arc::clone(&guard)));
    let mut page = MetricsPage::default();
    let mut looks = interval(LOOK);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The first look comes at once: anything may have changed between the guard's own and the
    // monitors' beginning.
    let mut device_looks = interval(DEVICE_LOOK);
    device_looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    notify(READY);
    tracing::info!(version = env!("CARGO_PKG_VERSION"), "started");
    loop {
        // A port that is in use must not stop peer changes and rollbacks, so it is only reported.
        let failure = page.update(&guard).await.err();
        lock(&guard).set_page_problem(failure.map(|it| format!("{it:#}")));
        tokio::select! {
                    _ = terminate.recv() => break,
                    _ = interrupt.recv() => break,
                    _ = looks.tick() => {
                        let mut guard = lock(&guard);
                        guard.roll_back_if_due();
                        guard.follow_recovery();
                        guard.mend_nftables();
                        guard.watch_conntrack();
        guard.sweep_flows();
                        guard.mend_bpf();
                        guard.log_events();
                    }
                    _ = device_looks.tick() => {
                        let mut guard = lock(&guard);
                        guard.refresh_devices();
                        guard.collect_audit();
                    }
                    ready = ruleset_changes.readable_mut() => {
                        let mut ready = ready?;
                        ready.get_inner_mut().drain()?;
                        ready.clear_ready();
                        lock(&guard).mend_nftables();
                        tokio::time::sleep(GATHER).await;
                    }
                    ready = device_changes.readable() => {
                        let mut ready = ready?;
                        ready.get_inner().drain();
                        ready.clear_ready();
                        lock(&guard).refresh_devices();
                        tokio::time::sleep(GATHER).await;
                    }
                    _ = watcher.changed() => {
                        let mut guard = lock(&guard);
                        // What came of it is in the log and in the status.
                        let _ = guard.reload(false);
                        watcher.loaded(guard.sources());
                    }
                    Some((question, reply)) = questions.recv() => {
                        let mut guard = lock(&guard);
                        // Whoever asked may have gone away.
                        let _ = reply.send(answer(&mut guard, question));
                        if question != Question::Status {
                            watcher.loaded(guard.sources());
                        }
                    }
                }
    }
    notify(STOPPING);
    // Removes the socket while this daemon still holds the directory.
    probing.abort();
    let _ = probing.await;
    listening.abort();
    let _ = listening.await;
    tracing::info!("stopped; the rules stay in place");
    Ok(())
}

/// A panic under the lock is a defect, and no reason to stop guarding.
fn lock(guard: &Mutex<Guard>) -> MutexGuard<'_, Guard> {
    guard.lock().unwrap_or_else(PoisonError::into_inner)
}

fn answer(guard: &mut Guard, question: Question) -> Answer {
    let result = match question {
        Question::Status => return Answer::Status(Box::new(guard.status())),
        Question::Reload { force } => guard.reload(force),
        Question::Retry { force } => guard.retry(force),
        Question::Confirm => guard.confirm(),
    };
    match result {
        Ok(()) => Answer::Reloaded {
            summary: guard.summary(),
        },
        Err(refused) => Answer::Refused { reasons: refused.0 },
    }
}

fn show(guard: &Mutex<Guard>, request: &page::Request) -> page::Response {
    let mut guard = lock(guard);
    match request.uri().path() {
        "/" => page::answer(StatusCode::OK, page::TEXT, INDEX),
        "/metrics" => page::answer(StatusCode::OK, page::METRICS, guard.metrics()),
        "/healthz" if guard.is_enforcing() => page::answer(StatusCode::OK, page::TEXT, "ok\n"),
        "/healthz" => page::answer(StatusCode::SERVICE_UNAVAILABLE, page::TEXT, "open\n"),
        "/status" => page::json(&serde_json::json!(guard.status())),
        _ => page::answer(StatusCode::NOT_FOUND, page::TEXT, "404 Not Found\n"),
    }
}

async fn answer_questions(listener: Listener, ask: mpsc::Sender<Asked>) {
    loop {
        let (stream, ask) = (listener.accept().await, ask.clone());
        tokio::spawn(async move {
            if let Err(error) = converse(stream, ask).await {
                tracing::debug!(%error, "control socket request failed");
            }
        });
    }
}

async fn converse(mut stream: UnixStream, ask: mpsc::Sender<Asked>) -> anyhow::Result<()> {
    let line = timeout(PATIENCE, read_request(&mut stream, MAX_LINE)).await??;
    let answer = match serde_json::from_slice(&line) {
        Ok(question) => {
            let (reply, answer) = oneshot::channel();
            ask.send((question, reply)).await?;
            answer.await?
        }
        Err(error) => Answer::Refused {
            reasons: vec![format!("invalid request: {error}")],
        },
    };
    let mut line = serde_json::to_vec(&answer)?;
    line.push(b'\n');
    timeout(PATIENCE, stream.write_all(&line)).await??;
    Ok(())
}
