//! Failure domains: the zones and the region of hosts, as Kubernetes labels its nodes with them.

use std::collections::BTreeMap;

use crate::error::InvalidValue;
use crate::reader::kinds::{Text, text};

/// The label of a node's zone.
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The label of a node's region.
pub const REGION_LABEL: &str = "topology.kubernetes.io/region";

const MAX_LABEL_VALUE_BYTES: usize = 63;

/// Reads the name of a zone or a region.
pub(crate) fn name() -> Text<String> {
    let pattern = "^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$";
    text("a label's value", Some(pattern), |name| {
        to_label_value(name)
            .filter(|value| value == name)
            .ok_or_else(|| {
                InvalidValue::new("must be 1 to 63 letters, digits, dots, dashes or underscores")
                    .help("start and end it with a letter or a digit")
            })
    })
}

/// A provider's name for a zone, as the value of a Kubernetes label. `None` if it has no letter or digit.
#[must_use]
pub fn to_label_value(name: &str) -> Option<String> {
    let is_separator = |character: char| !character.is_ascii_alphanumeric();
    let allowed = |character: char| match is_separator(character) && !"._".contains(character) {
        true => '-',
        false => character,
    };
    let characters = name.trim_start_matches(is_separator).chars();
    let value = String::from_iter(characters.map(allowed).take(MAX_LABEL_VALUE_BYTES));
    let value = value.trim_end_matches(is_separator);
    (!value.is_empty()).then(|| value.to_owned())
}

/// The zone without which the other etcd members have no quorum, and how many members it has. `members` has each one's zone, if
/// that is known. A single member is never reported, because no placement helps it.
pub fn zone_with_quorum<'a>(members: &[Option<&'a str>]) -> Option<(&'a str, usize)> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for zone in members.iter().flatten() {
        *counts.entry(zone).or_default() += 1;
    }
    let mut shared = counts.into_iter().filter(|(_, count)| *count > 1);
    shared.find(|(_, count)| 2 * count >= members.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_name_becomes_a_valid_label_value(name in "[ a-cé/._-]{0,80}") {
            if let Some(value) = to_label_value(&name) {
                prop_assert!(value.len() <= MAX_LABEL_VALUE_BYTES && value.is_ascii());
                prop_assert!(!value.contains([' ', '/']));
                prop_assert!(value.starts_with(char::is_alphanumeric) && value.ends_with(char::is_alphanumeric));
                prop_assert_eq!(to_label_value(&value), Some(value));
            }
        }
    }

    #[test]
    fn a_zone_is_reported_if_its_loss_stops_etcd() {
        let reported = |zones: &'static str| {
            let members = zones.split(' ').map(|zone| (zone != "?").then_some(zone));
            zone_with_quorum(&Vec::from_iter(members))
        };
        for spread in ["a", "a b", "a b c", "a a b b c", "? ? ?", "a ? ?"] {
            assert_eq!(reported(spread), None, "{spread}");
        }
        assert_eq!(reported("a b a"), Some(("a", 2)));
        assert_eq!(reported("a a ?"), Some(("a", 2)));
        assert_eq!(reported("a b b c b"), Some(("b", 3)));
    }
}
