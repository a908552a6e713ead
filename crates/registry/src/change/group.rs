//! Announcements of one tenant that are made together (a group commit): a store that is slow to answer
//! takes as long for fifty as for one.
//!
//! Each is judged by itself, and one that is refused takes no other with it. What does not fit beside
//! others is made after them, and what is too much for any transaction is made in several.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use registry_client::types::Announced;

use super::announce::Announce;
use super::part::in_parts;
use super::quota::{PendingBatch, make_room, record_committed_usage};
use super::renew::{Changing, Renewed, renew};
use super::write::{Change, Verdict, write};
use super::{FileNames, Unmade, refuse_wide};
use crate::claims::{Basis, Claim};
use crate::own_changes::Added;
use crate::problem::Problem;
use crate::shared::RouteRegistry;
use crate::store::{LeaseId, MOST_CONDITIONS, Revision, StoreError};

/// What came of announcements.
pub(super) struct Made {
    /// In the order of the requests.
    pub(super) outcomes: Vec<Result<Announced, Problem>>,
    /// Leases that nothing hangs on.
    pub(super) idle: Vec<LeaseId>,
}

/// Renews or makes announcements of one tenant, each of another instance. To be called when it is the
/// tenant's turn.
pub(super) async fn announce_all(
    registry: &RouteRegistry,
    files: &dyn FileNames,
    requests: &[Arc<Announce>],
) -> Made {
    let mut made = Made {
        outcomes: requests.iter().map(|_| Err(Problem::internal())).collect(),
        idle: Vec::new(),
    };
    let mut left = VecDeque::new();
    // While they waited, earlier calls may have been done that nobody waited for.
    let renewals = join_all(requests.iter().map(|request| renew(registry, request))).await;
    for (place, (request, renewed)) in requests.iter().zip(renewals).enumerate() {
        match renewed.and_then(|renewed| Change::new(registry, place, request, renewed)) {
            Ok(Ok(change)) => left.push_back(change),
            Ok(Err(announced)) => made.outcomes[place] = Ok(announced),
            Err(problem) => made.outcomes[place] = Err(problem),
        }
    }
    while !left.is_empty() {
        match next_group(registry, &mut left) {
            Err((place, problem)) => made.outcomes[place] = Err(problem),
            Ok(group) => {
                let group = made.grant(registry, group).await;
                if group.is_empty() {
                    continue;
                }
                let later = made.commit(registry, files, group).await;
                later.into_iter().rev().for_each(|it| left.push_front(it));
            }
        }
    }
    made
}

impl Made {
    /// Gives a lease to each that has none; gives back those that have one.
    async fn grant<'a>(
        &mut self,
        registry: &RouteRegistry,
        mut group: Vec<Change<'a>>,
    ) -> Vec<Change<'a>> {
        let granted = join_all(group.iter_mut().map(|it| it.grant(registry))).await;
        let mut leased = Vec::new();
        for (change, granted) in group.into_iter().zip(granted) {
            match granted {
                Ok(()) => leased.push(change),
                Err(error) => self.outcomes[change.place] = Err(error.into()),
            }
        }
        leased
    }

    /// Writes a group; gives back what is to be made after the others.
    async fn commit<'a>(
        &mut self,
        registry: &RouteRegistry,
        files: &dyn FileNames,
        mut group: Vec<Change<'a>>,
    ) -> Vec<Change<'a>> {
        let changing: Vec<_> = group
            .iter()
            .map(|it| Changing::begin(registry, &it.request.tenant, &it.request.instance))
            .collect();
        let (revision, verdicts) = match write(registry, files, &group).await {
            Ok(written) => written,
            Err(Unmade::Store(StoreError::LeaseGone)) => {
                let verdicts = renew_all(registry, &mut group).await;
                (Revision::default(), verdicts)
            }
            Err(unmade) => {
                let all = vec![Verdict::Unmade(unmade); group.len()];
                (Revision::default(), all)
            }
        };
        let mut later = Vec::new();
        for ((change, changing), verdict) in group.into_iter().zip(changing).zip(verdicts) {
            match verdict {
                Verdict::Made { replaced } => {
                    changing.end(&Ok(revision));
                    record_committed_usage(
                        registry,
                        &change.request.tenant,
                        change.added,
                        revision,
                    );
                    self.idle
                        .extend(replaced.filter(|it| Some(*it) != change.lease));
                    self.outcomes[change.place] = Ok(Announced {
                        revision: revision.0,
                        ttl: change.request.ttl,
                        renewed: false,
                    });
                }
                Verdict::Unmade(unmade) => {
                    if change.is_new_lease && unmade.is_certain() {
                        self.idle.extend(change.lease);
                    }
                    changing.end(&Err(unmade.clone()));
                    self.outcomes[change.place] = Err(unmade.into());
                }
                Verdict::Later => {
                    changing.end(&Err(Unmade::Refused(Problem::internal())));
                    later.push(change);
                }
            }
        }
        later
    }
}

/// A lease of a group has ended since it was renewed. Whose it was gets another one, once, and the
/// others are made all the same.
async fn renew_all(registry: &RouteRegistry, group: &mut [Change<'_>]) -> Vec<Verdict> {
    let renewals = group.iter().map(|it| it.renew(registry));
    let renewals = join_all(renewals).await;
    let is_found = renewals.iter().any(Result::is_err);
    let verdicts = group.iter_mut().zip(renewals).map(|(change, renewed)| {
        let error = match renewed {
            Ok(()) if is_found => return Verdict::Later,
            Ok(()) => StoreError::LeaseGone,
            Err(StoreError::LeaseGone) if !change.is_new_lease => {
                change.lease = None;
                return Verdict::Later;
            }
            Err(error) => error,
        };
        Verdict::Unmade(error.into())
    });
    verdicts.collect()
}

/// As many as can be read at once and have room beside one another, from the front; or the first one,
/// which has none at all, and why.
fn next_group<'a>(
    registry: &RouteRegistry,
    left: &mut VecDeque<Change<'a>>,
) -> Result<Vec<Change<'a>>, (usize, Problem)> {
    let mut group: Vec<Change<'a>> = Vec::new();
    let (mut basis, mut zones) = (Basis::default(), 0);
    let mut batch = PendingBatch::default();
    while let Some(mut change) = left.pop_front() {
        let is_first = group.is_empty();
        let is_alone = change.parts.len() != 1;
        let mut together = basis.clone();
        if let [part] = &*change.parts {
            together.add(part.basis());
            zones += part.zones();
        }
        let fits = !is_alone && together.len() + zones <= MOST_CONDITIONS;
        if !is_first && !fits {
            left.push_front(change);
            break;
        }
        let request = change.request;
        let routes: Vec<_> = request.routes.iter().map(|(host, it)| (host, it)).collect();
        let whose = (&*request.tenant, &*request.instance);
        match make_room(registry, request.quota, whose, &routes, &batch) {
            Ok(added) => change.added = added,
            Err(problem) if is_first => return Err((change.place, problem)),
            // Those before may be refused, and then there is.
            Err(_) => {
                left.push_front(change);
                break;
            }
        }
        batch.add(&change.added, &request.routes);
        basis = together;
        group.push(change);
        if is_alone {
            break;
        }
    }
    Ok(group)
}

impl<'a> Change<'a> {
    /// What is to be written, unless a renewal was all.
    fn new(
        registry: &RouteRegistry,
        place: usize,
        request: &'a Announce,
        renewed: Renewed,
    ) -> Result<Result<Self, Announced>, Problem> {
        let lease = match renewed {
            Renewed::All(announced) => return Ok(Err(announced)),
            Renewed::Lease(held) => Some(held),
            Renewed::Nothing => None,
        };
        let view = registry.view();
        for (host, source) in &request.routes {
            let claim = Claim {
                tenant: &request.tenant,
                host,
                shared: source.shared,
                endpoints: &source.endpoints,
            };
            refuse_wide(&view, claim, false)?;
        }
        Ok(Ok(Self {
            place,
            request,
            parts: in_parts(request.whose(), &request.routes),
            lease,
            is_new_lease: false,
            added: Added::default(),
        }))
    }

    async fn renew(&self, registry: &RouteRegistry) -> Result<(), StoreError> {
        match self.lease {
            Some(lease) => registry.store.renew(lease).await,
            None => Ok(()),
        }
    }

    async fn grant(&mut self, registry: &RouteRegistry) -> Result<(), StoreError> {
        if self.lease.is_none() {
            let ttl = Duration::from_secs(self.request.ttl.into());
            self.lease = Some(registry.store.grant(ttl).await?);
            self.is_new_lease = true;
        }
        Ok(())
    }
}
