//! The loop that runs each of the agent's Kubernetes controllers.
//!
//! Every round lists its objects afresh, and no object is cached between rounds. Watches only decide when the next round starts.
//! Each watch begins at the resource version of its list, so a change during a round starts another round, and a lost event can
//! delay a round but never mislead it. The next round starts at the earliest of these times:
//!
//! - A watch reports a change.
//! - The controller's resync interval has passed.
//! - The backoff after a failed round has passed. It doubles for as long as the rounds bring no new error.
//! - The shortest backoff has passed, and the controller waits for something that no watch will report. That includes every
//!   change while a list or a watch fails.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kube::Client;
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::core::Request;
use serde::de::IgnoredAny;
use tokio::time::sleep;

use crate::kube_api::{self, KubeObject, ObjectList};

/// Makes something follow the objects in the Kubernetes API.
pub(crate) trait Controller {
    /// The time between rounds while nothing changes and nothing fails.
    const RESYNC: Duration;

    /// Runs one round, which must be safe to repeat. A failure that concerns only one object goes to [`Round::note`], so that the
    /// round continues with the other objects.
    async fn reconcile(&mut self, round: &mut Round) -> Result<()>;
}

/// Runs the controller that `connect` yields on this thread. This function returns only if the controller cannot start.
pub(crate) fn run<C: Controller>(connect: impl Future<Output = Result<C>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut controller = connect.await?;
        let mut schedule = RoundSchedule::new(C::RESYNC);
        loop {
            schedule.reconcile_and_wait(&mut controller).await;
        }
    })
}

/// Records what one round has listed, and what has failed in it.
#[derive(Default)]
pub(crate) struct Round {
    watches: Vec<PreparedWatch>,
    errors: BTreeSet<String>,
    unreadable: BTreeSet<String>,
    needs_polling: bool,
}

impl Round {
    /// Lists objects whose changes need not start a round.
    pub(crate) async fn list<T: KubeObject>(
        &mut self,
        client: &Client,
        selection: &ListParams,
    ) -> Result<ObjectList<T>> {
        let list = kube_api::list(client, selection)
            .await
            .inspect_err(|_| self.poll_again())?;
        let messages = list.unreadable.iter().map(|object| object.message.clone());
        self.unreadable.extend(messages);
        Ok(list)
    }

    /// Lists objects, and makes their next change start another round.
    pub(crate) async fn list_and_watch<T: KubeObject>(
        &mut self,
        client: &Client,
        selection: &ListParams,
    ) -> Result<ObjectList<T>> {
        let list = self.list(client, selection).await?;
        let parameters = WatchParams {
            label_selector: selection.label_selector.clone(),
            field_selector: selection.field_selector.clone(),
            ..WatchParams::default().disable_bookmarks()
        };
        self.watches.push(PreparedWatch {
            client: client.clone(),
            request: Request::new(T::RESOURCE.path()).watch(&parameters, &list.resource_version)?,
        });
        Ok(list)
    }

    /// Records a failure, so that it is logged and the round is retried. Returns the value of a success.
    pub(crate) fn note<T>(&mut self, result: Result<T>) -> Option<T> {
        result
            .map_err(|error| self.errors.insert(format!("{error:#}")))
            .ok()
    }

    /// Requests another round soon, because the controller waits for something that no watch reports.
    pub(crate) fn poll_again(&mut self) {
        self.needs_polling = true;
    }
}

/// Decides when the next round starts, and remembers which problems have been logged.
struct RoundSchedule {
    /// Rounds are at least this far apart, so that a burst of changes shares one.
    debounce: Duration,
    min_backoff: Duration,
    /// The limit is low, because the request that has failed may be the one that closes an exposed Ingress.
    max_backoff: Duration,
    resync: Duration,
    backoff: Duration,
    previous_errors: BTreeSet<String>,
    previous_unreadable: BTreeSet<String>,
}

impl RoundSchedule {
    fn new(resync: Duration) -> Self {
        Self {
            debounce: Duration::from_millis(200),
            min_backoff: Duration::from_secs(2),
            max_backoff: Duration::from_secs(8),
            resync,
            backoff: Duration::ZERO,
            previous_errors: BTreeSet::new(),
            previous_unreadable: BTreeSet::new(),
        }
    }

    /// Runs one round, and returns when the next one is due.
    async fn reconcile_and_wait(&mut self, controller: &mut impl Controller) {
        let mut round = Round::default();
        let result = controller.reconcile(&mut round).await;
        round.note(result);
        self.log_new_problems(&round);
        let latest = sleep(self.record(&round));
        let earliest = sleep(self.debounce);
        let min_backoff = self.min_backoff;
        let mut watches =
            FuturesUnordered::from_iter(round.watches.into_iter().map(|watch| async move {
                if let Err(error) = watch.wait_for_change().await {
                    tracing::debug!(%error, "a watch failed, so the objects will be listed again");
                    sleep(min_backoff).await;
                }
            }));
        tokio::select! {
            Some(()) = watches.next() => {}
            () = latest => {}
        }
        earliest.await;
    }

    fn log_new_problems(&self, round: &Round) {
        for error in round.errors.difference(&self.previous_errors) {
            tracing::warn!(error, "will retry");
        }
        for object in round.unreadable.difference(&self.previous_unreadable) {
            tracing::warn!(
                object,
                "cannot read an object, so everything that it may need is kept: correct or delete it"
            );
        }
    }

    /// Records a finished round, and returns the time until the next one if no watch reports a change.
    fn record(&mut self, round: &Round) -> Duration {
        self.backoff = if round.errors.is_subset(&self.previous_errors) {
            (self.backoff * 2).min(self.max_backoff)
        } else {
            self.min_backoff
        };
        self.previous_errors.clone_from(&round.errors);
        self.previous_unreadable.clone_from(&round.unreadable);
        if round.needs_polling {
            self.min_backoff
        } else if round.errors.is_empty() {
            self.resync
        } else {
            self.backoff
        }
    }
}

/// A watch request that is sent when its round has ended.
struct PreparedWatch {
    client: Client,
    request: hyper::Request<Vec<u8>>,
}

impl PreparedWatch {
    async fn wait_for_change(self) -> Result<()> {
        let events = self
            .client
            .request_events::<IgnoredAny>(self.request)
            .await?;
        match pin!(events).next().await.transpose()? {
            Some(WatchEvent::Error(status)) => bail!("{}", status.message),
            Some(_) => Ok(()),
            None => bail!("the API server ended the watch"),
        }
    }
}
