//! Defragments etcd on request.

use crate::host::environment::{Environment, Proposal};
use crate::host::site::Site;
use crate::model::error::Error;
use crate::phases::etcd::defragment::Defragmentation;
use crate::planning::survey::Wanted;

/// Shrinks the database of each member in turn, and clears the NOSPACE alarm.
///
/// # Errors
/// etcd cannot spare a member, a member fails, or a database still exceeds its quota.
pub fn defragment(wanted: &Wanted, environment: &Environment<'_>) -> Result<(), Error> {
    let mut site = Site::reach_masters(&wanted.spec, environment)?;
    site.lock("etcd defragment", false)?;
    let found = wanted.look(&site)?;
    let defragmentation = Defragmentation::plan(&wanted.view(&found))?;
    environment.propose(&Proposal::Defragment)?;
    let full = defragmentation.run(&site, |line| environment.notice(line))?;
    if full.is_empty() {
        return Ok(());
    }
    Err(Error::StepFailed(format!(
        "etcd's database on {} still exceeds its quota: delete objects or raise the quota, then run this \
         command again",
        full.join(", ")
    )))
}
