//! Finds the cluster that the operator means.

use config::error::quoted;

use super::rejection::Rejection;

/// The cluster with this name, or else the only one with this instance ID. `identify` returns a cluster's name and instance ID.
///
/// A name comes first, because a tenant chooses its instance IDs, and could choose the name of another tenant's cluster.
pub(crate) fn by_name_or_instance_id<T>(
    mut clusters: Vec<T>,
    wanted: &str,
    identify: impl Fn(&T) -> (&str, &str),
) -> Result<Option<T>, Rejection> {
    if let Some(index) = clusters
        .iter()
        .position(|cluster| identify(cluster).0 == wanted)
    {
        return Ok(Some(clusters.swap_remove(index)));
    }
    clusters.retain(|cluster| identify(cluster).1 == wanted);
    if clusters.len() > 1 {
        let names = Vec::from_iter(clusters.iter().map(|cluster| identify(cluster).0));
        return Err(Rejection::Conflict(format!(
            "several accounts use the instance ID {}: name one of the clusters {}",
            quoted(wanted),
            names.join(", ")
        )));
    }
    Ok(clusters.pop())
}
