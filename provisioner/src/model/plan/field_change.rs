//! A changed field of `platform.yaml`, as a plan shows it.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

/// A field, or an entry of a list, that differs from the file that was applied last.
#[derive(Clone, Debug, Serialize)]
pub struct FieldChange {
    /// Its path: `catalog.plans[small].sizes`.
    pub field: String,
    /// `None` if it is added. A list entry has an empty value.
    pub old: Option<String>,
    /// `None` if it is removed.
    pub new: Option<String>,
    /// What it means for the existing clusters.
    pub effect: Option<String>,
    /// The tenants of those clusters.
    pub tenants: BTreeSet<String>,
}

impl fmt::Display for FieldChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sign, value) = match (&self.old, &self.new) {
            (Some(old), Some(new)) => ('~', format!("{old} -> {new}")),
            (Some(old), None) => ('-', old.clone()),
            (None, new) => ('+', new.clone().unwrap_or_default()),
        };
        write!(f, "{sign} {}", self.field)?;
        if !value.is_empty() {
            write!(f, ": {value}")?;
        }
        self.effect.iter().try_for_each(|it| write!(f, " ({it})"))
    }
}
