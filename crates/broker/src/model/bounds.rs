//! Keeps a tenant's texts from inflating a record.

/// A tenant can cause any number of problems and claims.
pub(crate) const MAX_ITEMS: usize = 20;
/// A service account's token has about 1 KiB.
pub(crate) const MAX_TOKEN_BYTES: usize = 16 * 1024;
/// A cluster's CA bundle has two certificates at most, during a rotation.
pub(crate) const MAX_CLUSTER_CA_BYTES: usize = 16 * 1024;
/// Fits a claim's `NAMESPACE/NAME`.
const MAX_ITEM_CHARS: usize = 320;

pub(crate) fn cut(text: &str) -> String {
    daemon::output::printable(&text.chars().take(MAX_ITEM_CHARS).collect::<String>())
}

pub(crate) fn bounded(items: &[String]) -> Vec<String> {
    bounded_to(items, MAX_ITEMS)
}

/// Returns the first `limit` items, followed by the number of the others.
pub(crate) fn bounded_to(items: &[String], limit: usize) -> Vec<String> {
    let more = (items.len() > limit).then(|| format!("and {} more", items.len() - limit));
    items
        .iter()
        .take(limit)
        .map(|it| cut(it))
        .chain(more)
        .collect()
}

/// How many claims of each node a record lists. Larger clusters list fewer, so that the record fits into one request to etcd.
pub(crate) fn claims_per_node(workers: usize) -> usize {
    const IN_ALL: usize = 200;
    (IN_ALL / workers.max(1)).clamp(1, MAX_ITEMS)
}
