//! What all tables of the status page share: search and paging.

use serde::Deserialize;
use serde_json::{Value, json};

/// Rows on one page.
const PAGE_ROWS: usize = 50;
/// Longest search text, in characters. The page's search field has the same limit.
const MAX_SEARCH: usize = 256;

/// The query string.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Parameters {
    q: String,
    page: usize,
    failing: bool,
}

/// Which rows are wanted.
#[derive(Debug)]
pub(super) struct Selection {
    /// Lower case. A row must match all of them.
    pub(super) words: Vec<String>,
    /// Only the rows of this tenant, from the search word `tenant:NAME`.
    tenant: Option<String>,
    /// Only rows that need attention.
    pub(super) failing: bool,
    /// From 1.
    page: usize,
}

impl Selection {
    pub(super) fn new(Parameters { q, page, failing }: Parameters) -> Result<Self, String> {
        if q.chars().count() > MAX_SEARCH {
            return Err(format!("q is longer than {MAX_SEARCH} characters"));
        }
        let (mut words, mut tenant) = (Vec::new(), None);
        for word in q.to_ascii_lowercase().split_whitespace() {
            match word.strip_prefix("tenant:") {
                Some(name) => tenant = Some(name.to_owned()),
                None => words.push(word.to_owned()),
            }
        }
        Ok(Self {
            words,
            tenant,
            failing,
            page,
        })
    }

    /// Whether `tenant:NAME`, if it was given, allows a row of this tenant.
    pub(super) fn allows_tenant(&self, tenant: Option<&str>) -> bool {
        self.tenant.is_none() || self.tenant.as_deref() == tenant
    }

    /// Whether each word is in one of the texts.
    pub(super) fn matches(&self, texts: &[&str]) -> bool {
        let is_found = |word: &String| texts.iter().any(|text| contains(text, word));
        self.words.iter().all(is_found)
    }

    /// The wanted page of `rows` in the order of `key`; the last page if there are fewer. Sorts only that page.
    pub(super) fn page<T, K: Ord>(
        &self,
        mut rows: Vec<T>,
        key: impl Fn(&T) -> K,
        show: impl Fn(&T) -> Value,
    ) -> Value {
        let total = rows.len();
        let pages = total.div_ceil(PAGE_ROWS).max(1);
        let page = self.page.clamp(1, pages);
        let start = (page - 1) * PAGE_ROWS;
        if start > 0 {
            rows.select_nth_unstable_by_key(start, &key);
        }
        let rest = &mut rows[start..];
        let shown = match rest.len() > PAGE_ROWS {
            true => rest.select_nth_unstable_by_key(PAGE_ROWS, &key).0,
            false => rest,
        };
        shown.sort_unstable_by_key(&key);
        let rows: Vec<Value> = shown.iter().map(show).collect();
        json!({ "total": total, "start": start, "page": page, "pages": pages, "rows": rows })
    }
}

/// Whether a lower-case word is in a text of any case.
pub(super) fn contains(text: &str, word: &str) -> bool {
    match text.bytes().any(|byte| byte.is_ascii_uppercase()) {
        true => text.to_ascii_lowercase().contains(word),
        false => text.contains(word),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selection(q: &str, page: usize) -> Result<Selection, String> {
        let (q, failing) = (q.to_owned(), false);
        Selection::new(Parameters { q, page, failing })
    }

    #[test]
    fn the_pages_together_hold_every_row_once_and_in_order() {
        for total in [0, 1, 49, 50, 51, 100, 173] {
            let page = |page| {
                let rows = (0..total).map(|it| it * 37 % total).collect();
                (selection("", page).unwrap()).page(rows, |it: &usize| *it, |it| json!(it))
            };
            let pages = page(0)["pages"].as_u64().unwrap() as usize;
            let rows = (1..=pages).flat_map(|it| page(it)["rows"].as_array().unwrap().clone());
            assert!(rows.eq((0..total).map(|it| json!(it))), "{total}");
            assert_eq!(page(usize::MAX), page(pages));
        }
    }

    #[test]
    fn every_word_must_match_and_a_tenant_matches_exactly() {
        let wanted = selection(" SHOP tenant:acme  yaml", 1).unwrap();
        assert!(wanted.matches(&["shop.example.org", "A.YAML"]));
        assert!(!wanted.matches(&["shop.example.org"]));
        let tenants = [Some("acme"), Some("acme-2"), None];
        assert_eq!(
            tenants.map(|it| wanted.allows_tenant(it)),
            [true, false, false]
        );
        assert!(selection(&"x".repeat(MAX_SEARCH + 1), 1).is_err());
    }
}
