//! Keeps a tenant's texts from inflating a record.

/// A tenant can cause any number of problems and claims.
pub(crate) const MAX_ITEMS: usize = 20;
/// Fits a claim's `NAMESPACE/NAME`.
const MAX_ITEM_CHARS: usize = 320;

pub(crate) fn cut(text: &str) -> String {
    daemon::output::printable(&text.chars().take(MAX_ITEM_CHARS).collect::<String>())
}

pub(crate) fn bounded(items: &[String]) -> Vec<String> {
    let more = (items.len() > MAX_ITEMS).then(|| format!("and {} more", items.len() - MAX_ITEMS));
    items
        .iter()
        .take(MAX_ITEMS)
        .map(|it| cut(it))
        .chain(more)
        .collect()
}
