//! Announcements as transactions: several in one, or one in several parts.

use super::announce::{Announce, announced};
use super::part::{Part, between, left_out};
use super::{Decision, FileNames, Unmade, transact};
use crate::claims::Basis;
use crate::keys;
use crate::own_changes::Added;
use crate::problem::Problem;
use crate::shared::RouteRegistry;
use crate::store::{LeaseId, Listing, Put, Revision, Transaction};

/// An announcement that has to be written.
pub(super) struct Change<'a> {
    /// Among the requests.
    pub(super) place: usize,
    pub(super) request: &'a Announce,
    pub(super) parts: Vec<Part<'a>>,
    pub(super) lease: Option<LeaseId>,
    /// Whether the lease was granted for this.
    pub(super) is_new_lease: bool,
    pub(super) added: Added,
}

/// What a transaction did for one of several announcements.
#[derive(Clone)]
pub(super) enum Verdict {
    /// Written; what it takes the place of hung on that lease.
    Made {
        replaced: Option<LeaseId>,
    },
    Unmade(Unmade),
    /// To be tried again: there was no room for it beside the others, or a lease had ended.
    Later,
}

/// Writes the routes and records of a group, and takes away what its instances announce no longer. In
/// one transaction; a single announcement may need several. Amid those, the record says that the
/// instance holds what either announcement says.
pub(super) async fn write(
    registry: &RouteRegistry,
    files: &dyn FileNames,
    group: &[Change<'_>],
) -> Result<(Revision, Vec<Verdict>), Unmade> {
    let parts = match group {
        [alone] => alone.parts.len(),
        _ => 1,
    };
    if parts > 1 {
        judge_parts(registry, files, &group[0]).await?;
    }
    let mut written = write_part(registry, files, group, 0).await?;
    if matches!(written.1[..], [Verdict::Unmade(_)]) {
        return Ok(written);
    }
    for index in 1..parts {
        // What is written by now hangs on the lease.
        let partly = |unmade| match unmade {
            Unmade::Refused(problem) => Unmade::Partly(problem),
            other => other,
        };
        let (revision, verdicts) = write_part(registry, files, group, index)
            .await
            .map_err(partly)?;
        for verdict in verdicts {
            if let Verdict::Unmade(unmade) = verdict {
                return Err(partly(unmade));
            }
        }
        written.0 = revision;
    }
    Ok(written)
}

async fn write_part(
    registry: &RouteRegistry,
    files: &dyn FileNames,
    group: &[Change<'_>],
    index: usize,
) -> Result<(Revision, Vec<Verdict>), Unmade> {
    let mut basis = Basis::default();
    for change in group {
        basis.add(change.parts[index].basis());
    }
    let nothing = Transaction {
        unchanged: basis.conditions(),
        ..Transaction::default()
    };
    let decide = |listing: &Listing| {
        let mut together = nothing.clone();
        let verdicts = group.iter().map(|change| {
            let (changes, replaced) = match change.decide(files, listing, index) {
                Ok(decided) => decided,
                Err(problem) => return Verdict::Unmade(problem.into()),
            };
            match both(&together, changes) {
                None => Verdict::Later,
                Some(both) => {
                    together = both;
                    Verdict::Made { replaced }
                }
            }
        });
        let verdicts: Vec<Verdict> = verdicts.collect();
        Ok(match together.puts.is_empty() {
            true => Decision::Nothing(verdicts),
            false => Decision::Commit(together, verdicts),
        })
    };
    transact(registry, basis, decide).await
}

/// Both in one, unless that is too much for a store. Whether a single one is, the store says.
fn both(together: &Transaction, changes: Transaction) -> Option<Transaction> {
    let mut both = together.clone();
    both.present.extend(changes.present);
    both.present.sort();
    both.present.dedup();
    both.puts.extend(changes.puts);
    both.deletes.extend(changes.deletes);
    (together.puts.is_empty() || both.check_size().is_ok()).then_some(both)
}

/// What is refused must be so before the first part is written.
async fn judge_parts(
    registry: &RouteRegistry,
    files: &dyn FileNames,
    change: &Change<'_>,
) -> Result<(), Unmade> {
    for part in &change.parts {
        let basis = part.basis();
        let (records, keys) = (Vec::from_iter(basis.records), Vec::from_iter(basis.keys));
        let listing = registry.store.read_partly(&records, &keys).await?;
        part.claim(change.request.whose(), files, &listing, None)?;
    }
    Ok(())
}

impl Change<'_> {
    /// What one part of it changes, and the lease that the last announcement hung on.
    fn decide(
        &self,
        files: &dyn FileNames,
        listing: &Listing,
        index: usize,
    ) -> Result<(Transaction, Option<LeaseId>), Problem> {
        let whose = self.request.whose();
        let (present, mut puts) = self.parts[index].claim(whose, files, listing, self.lease)?;
        let key = keys::instance(whose.tenant, whose.instance);
        let entry = listing.entries.iter().find(|it| it.key == key);
        let before = announced(listing, &key);
        let record = self.request.record();
        let now = match index + 1 == self.parts.len() {
            true => record,
            false => between(before.as_ref(), &record, index == 0),
        };
        let value = serde_json::to_vec(&now).expect("a record is JSON");
        puts.push(Put {
            key,
            value: value.into(),
            lease: self.lease,
        });
        let transaction = Transaction {
            present,
            puts,
            deletes: left_out(whose, before.as_ref(), &now),
            ..Transaction::default()
        };
        Ok((transaction, entry.and_then(|it| it.lease)))
    }
}
