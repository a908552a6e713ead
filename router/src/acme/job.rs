//! Runs one job, and reports what it showed of a CA.

use registry::acme::{Ca, Records};

use super::client::Client;
use super::context::{Context, now};
use super::error::AcmeError;
use super::fault::{Fault, Setback};
use super::outcome::share_pause;
use super::schedule::{Job, Rules, Step};
use super::wanted::Wanted;
use super::{cleanup, issue, renewal_info};

/// The CA that handled an order, if any did; or a problem that concerns all names at a CA.
pub(super) type Report = Result<Option<Ca>, (Ca, Setback)>;

pub(super) async fn run(context: &Context, rules: &Rules, job: Job, wanted: &Wanted) -> Report {
    let outage = |ca, error: AcmeError| (ca, error.setback(Fault::Outage, None));
    let read = async { context.ledger()?.read(&wanted.name, &wanted.payers()).await };
    let read = read.await.map_err(|it| outage(Ca::Primary, it.into()))?;
    let ca = match (job, rules.step(wanted, &read, now())) {
        (Job::Cleanup, _) => {
            let removed = cleanup::run(context, wanted, &read).await;
            return removed
                .map(|()| None)
                .map_err(|it| outage(Ca::Primary, it.into()));
        }
        (Job::RenewalInfo, _) => {
            let certificate = read.name(&wanted.name).certificate;
            certificate.map_or(Ca::Primary, |it| it.ca)
        }
        (_, Step::Order(_, ca)) => ca,
        _ => return Ok(None),
    };
    let client = Client::new(context.ca(ca)).map_err(|it| outage(ca, AcmeError::other(it)))?;
    let ordered = match job {
        Job::RenewalInfo => renewal_info::check(context, wanted, &read, &client)
            .await
            .map(|()| false),
        _ => issue::issue(context, rules, wanted, ca, &client).await,
    };
    let setback = match ordered {
        Ok(ordered) => return Ok(ordered.then_some(ca)),
        Err(error) => error.setback(Fault::Outage, client.retry_after()),
    };
    let share = |read: &Records| Vec::from_iter(share_pause(ca, &setback, read, now()));
    if setback.retry_after.is_some()
        && let Err(error) = context.update(wanted, share).await
    {
        tracing::warn!(%error, "cannot store the CA's Retry-After for other routers");
    }
    Err((ca, setback))
}
