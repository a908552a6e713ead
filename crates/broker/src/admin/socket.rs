//! The server of the operator's socket.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use config::error::quoted;
use daemon::control::{Listener, read_request};
use serde::Serialize;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::protocol::{BindingSelection, Request, RolloutOptions, SOCKET_FILE, TIMEOUT};
use super::reporter;
use crate::decisions::commands;
use crate::model::lookup;
use crate::model::record::{Cluster, Phase, Rollout, RolloutState, Settings, Subject};
use crate::model::rejection::Rejection;
use crate::replication;
use crate::shared::{Broker, off_api_thread};
use crate::state::{self, Dump};
use crate::storage::database::{delete_all, keys};
use crate::storage::view::wait_until;
use crate::transactions::operator::{self, rollouts};

const MAX_REQUEST_BYTES: u64 = 1024 * 1024;

pub(super) fn bind(state: &Path) -> anyhow::Result<Listener> {
    let path = state.join(SOCKET_FILE);
    Listener::bind(&path).with_context(|| format!("cannot listen on {}", path.display()))
}

pub(super) async fn serve(listener: &Listener, broker: &Arc<Broker>) -> Infallible {
    loop {
        let (stream, broker) = (listener.accept().await, Arc::clone(broker));
        // The client reports a failed exchange.
        tokio::spawn(timeout(TIMEOUT, exchange(broker, stream)));
    }
}

async fn exchange(broker: Arc<Broker>, mut stream: UnixStream) -> io::Result<()> {
    let request = read_request(&mut stream, MAX_REQUEST_BYTES).await?;
    let response = match serde_json::from_slice(&request) {
        Ok(request) => off_api_thread(async move || respond(&broker, request).await).await,
        Err(error) => Err(Rejection::Invalid(format!(
            "the broker cannot read the request ({error}): use the version of provisioner that it runs"
        ))),
    };
    let response = response.unwrap_or_else(|it| encode(Err::<(), _>(it.to_string())));
    stream.write_all(&response).await
}

async fn respond(broker: &Broker, request: Request) -> Result<Vec<u8>, Rejection> {
    // A broker that has just started knows no cluster yet.
    wait_until(|| broker.view.is_connected()).await;
    match request {
        Request::Fleet => Ok(encode(Ok(reporter(broker).fleet(&broker.view.snapshot())))),
        Request::Cluster { cluster } => details(broker, &cluster),
        Request::Credentials { cluster } => {
            let name = find(broker, &cluster)?.0.name.clone();
            let mut transaction = broker.transaction();
            let names = crate::transactions::bindings::valid_credentials(&mut transaction, &name);
            Ok(encode(Ok(names.await?)))
        }
        Request::Bindings(selection) => bindings(broker, &selection, false).await,
        Request::Unbind(selection) => bindings(broker, &selection, true).await,
        Request::Target { cluster } => match find(broker, &cluster)?.0 {
            it if it.phase == Phase::Running => Ok(encode(Ok(broker.target(&it)))),
            it => Err(Rejection::Unprocessable(format!(
                "{0} is not running: see `provisioner fleet status {0}`",
                it.name
            ))),
        },
        Request::Roll(options) if options.is_dry_run => {
            progress(broker, &draft(broker, options)?).await
        }
        Request::Roll(options) => {
            progress(broker, &roll_out(broker, draft(broker, options)?).await?).await
        }
        Request::Cancel(subject) => {
            progress(broker, &rollouts::cancel(broker, subject).await?).await
        }
        Request::BackUpStore => Ok(encode(
            Dump::take(&broker.store)
                .await
                .map_err(|it| format!("{it:#}")),
        )),
        Request::ResolveStore => Ok(encode(
            state::resolve(&broker.store)
                .await
                .map_err(|it| it.to_string()),
        )),
        Request::Promote => {
            let promoted = replication::promote(broker).await;
            Ok(encode(promoted.map_err(|it| format!("{it:#}"))))
        }
        Request::RecordOffsiteBackup(state) => {
            let mut transaction = broker.transaction();
            transaction.put(keys::OFFSITE_BACKUP.to_owned(), &state, None);
            transaction.commit().await?;
            catch_up(broker, keys::OFFSITE_BACKUP).await?;
            Ok(encode(Ok(())))
        }
        Request::SetPaused(is_paused) => {
            operator::change_controls(broker, |it| it.set_paused(is_paused)).await?;
            tracing::info!(is_paused, "accepted an operator's request");
            catch_up(broker, keys::CONTROLS).await?;
            Ok(encode(Ok(reporter(broker).fleet(&broker.view.snapshot()))))
        }
        Request::PauseExceptSettings => {
            operator::change_controls(broker, |it| {
                (it.is_paused, it.allows_settings) = (true, true)
            })
            .await?;
            catch_up(broker, keys::CONTROLS).await?;
            Ok(encode(Ok(reporter(broker).fleet(&broker.view.snapshot()))))
        }
        Request::Command { cluster, command } => {
            let (name, settings) = (
                find(broker, &cluster)?.0.name.clone(),
                broker.settings_for_new(),
            );
            operator::change(broker, &name, |it| {
                commands::run(it, &command, &settings, &broker.view.situation())
            })
            .await?;
            tracing::info!(cluster = name, ?command, "accepted an operator's request");
            catch_up(broker, &keys::cluster(&name)).await?;
            details(broker, &name)
        }
    }
}

async fn bindings(
    broker: &Broker,
    selection: &BindingSelection,
    revokes: bool,
) -> Result<Vec<u8>, Rejection> {
    let (clusters, id) = match selection {
        BindingSelection::Cluster(cluster, id) => (vec![find(broker, cluster)?.0], id.as_deref()),
        BindingSelection::Account(_) if !broker.view.is_connected() => {
            return Err(Rejection::Unavailable);
        }
        BindingSelection::Account(name)
            if broker.config.accounts.iter().all(|it| it.name != *name) =>
        {
            return Err(Rejection::NotFound(format!(
                "the broker has no account {}",
                quoted(name)
            )));
        }
        BindingSelection::Account(name) => {
            if revokes {
                // An API token could create new bindings.
                let count = delete_all(&broker.store, &keys::api_token(name, "")).await?;
                tracing::info!(
                    account = name,
                    count,
                    "revoked the API tokens of an account for the operator"
                );
            }
            let all = broker.view.snapshot().clusters.into_iter().map(|it| it.0);
            (all.filter(|it| it.account == *name).collect(), None)
        }
    };
    let mut reports = Vec::new();
    for cluster in clusters {
        reports.extend(super::credentials::select(broker, &cluster, id, revokes).await?);
    }
    Ok(encode(Ok(reports)))
}

fn draft(broker: &Broker, options: RolloutOptions) -> Result<Rollout, Rejection> {
    let names = options
        .skip
        .iter()
        .map(|it| Ok(find(broker, it)?.0.name.clone()));
    let mut rollout = Rollout {
        parallel: options.parallel.get().into(),
        skip: Vec::from_iter(names.collect::<Result<BTreeSet<_>, Rejection>>()?),
        ..rollouts::draft(broker, options.subject)
    };
    let is_edited = match options.subject {
        Subject::Release => options.release.version != rollout.release.version,
        Subject::Settings | Subject::Hosts => options.shared != broker.plans.cluster,
    };
    if options.is_dry_run {
        rollout.release = options.release;
        rollout.settings = rollout.settings.map(|it| Settings {
            shared: options.shared,
            ..it
        });
    } else if is_edited {
        let file = broker.config.plans.display();
        return Err(Rejection::Conflict(format!(
            "{file} has changed since the broker started: restart the broker first"
        )));
    }
    Ok(rollout)
}

/// Starts a rollout, unless it repeats the running one. A request that forgets one of its skipped clusters is rejected.
async fn roll_out(broker: &Broker, new: Rollout) -> Result<Rollout, Rejection> {
    let subject = new.subject();
    if let Some(running) = broker
        .view
        .rollout(subject)
        .filter(|it| it.state == RolloutState::Running)
    {
        let is_forgotten = |name: &&String| !new.skip.contains(name) && find(broker, name).is_ok();
        if let Some(name) = running.skip.iter().find(is_forgotten) {
            return Err(Rejection::Conflict(format!(
                "the running {} skips {name}: repeat `--skip {name}`, or run `{} --cancel` first",
                subject.noun(),
                subject.command()
            )));
        }
        if (
            running.parallel,
            &running.skip,
            &running.release,
            &running.settings,
        ) == (new.parallel, &new.skip, &new.release, &new.settings)
        {
            return Ok(running);
        }
    }
    rollouts::start(broker, &new).await?;
    Ok(new)
}

async fn progress(broker: &Broker, rollout: &Rollout) -> Result<Vec<u8>, Rejection> {
    catch_up(broker, keys::rollout(rollout.subject())).await?;
    Ok(encode(Ok(
        reporter(broker).progress(rollout, &broker.view.snapshot())
    )))
}

fn details(broker: &Broker, wanted: &str) -> Result<Vec<u8>, Rejection> {
    let (cluster, is_claimed) = find(broker, wanted)?;
    Ok(encode(Ok(reporter(broker).details(&cluster, is_claimed))))
}

fn find(broker: &Broker, wanted: &str) -> Result<(Arc<Cluster>, bool), Rejection> {
    let clusters = broker.view.snapshot().clusters;
    lookup::by_name_or_instance_id(clusters, wanted, |(cluster, _)| {
        (&cluster.name, &cluster.instance_id)
    })?
    .ok_or_else(|| match broker.view.is_connected() {
        true => operator::unknown(wanted),
        false => Rejection::Unavailable,
    })
}

/// Waits for the view to show a record's last change, so that the operator's next command sees it.
async fn catch_up(broker: &Broker, key: &str) -> Result<(), Rejection> {
    if let Some(entry) = broker.transaction().entry(key).await? {
        wait_until(|| broker.view.revision() >= entry.modified).await;
    }
    Ok(())
}

fn encode<T: Serialize>(response: Result<T, String>) -> Vec<u8> {
    serde_json::to_vec(&response).expect("reports have only text keys")
}
