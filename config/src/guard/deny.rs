//! The deny list of an edge host: sources that may not reach its public ports.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::document::Position;
use crate::error::{ConfigErrors, Fault, InvalidValue, MAX_ERRORS, source_lines};
use crate::net::IpRange;
use crate::net::kinds::ip_range;
use crate::reader::declare_mapping;
use crate::reader::kinds::{FilePath, list, placed, values};

declare_mapping! {
    /// Where the ranges of a deny list are written.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct DenySources {
        /// Addresses or CIDR ranges.
        pub ranges: Vec<IpRange> = defaulted(list(placed(ip_range())).of_length(0..=10_000), json!([])) => values(ranges?),
        /// Text files with one address or CIDR range on each line, or one JSON object with the key `cidr`. A comment starts with `#` or `;`.
        pub files: Vec<PathBuf> = defaulted(list(FilePath).of_length(0..=16), json!([])),
    }
    check(f) {
        for item in ranges.iter().flatten() {
            if let Err(reason) = deniable(item.value) {
                f.refuse_item(item, reason);
            }
        }
    }
}

impl DenySources {
    /// Whether it names neither a range nor a file.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.files.is_empty()
    }
}

/// Denied ranges. They are sorted and none contains another, so a lookup is a binary search. Clones share them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<IpRange>", into = "Vec<IpRange>")]
pub struct DenyList(Arc<[IpRange]>);

impl DenyList {
    /// The most ranges in a list. nftables takes them in one transaction, of 16 MB if all are IPv6.
    pub const MAX_RANGES: usize = 250_000;
    /// The size limit of each file.
    pub const MAX_FILE_BYTES: u64 = 32 << 20;

    /// Reads the ranges of one file. `file` names the text in errors.
    ///
    /// # Errors
    /// The invalid lines, or that there are far more than [`DenyList::MAX_RANGES`]. [`DenyList::extended`] has the exact limit.
    pub fn parse_file(text: &str, file: &Path) -> Result<Vec<IpRange>, ConfigErrors> {
        let mut ranges = Vec::new();
        let mut faults = Vec::new();
        for (line, number) in source_lines(text).into_iter().zip(1..) {
            // Concatenated files have a byte order mark at the start of each part.
            let line = line.trim_start_matches('\u{feff}');
            match range_of(line.trim()) {
                Ok(range) => ranges.extend(range),
                Err(reason) => faults.push(Fault {
                    position: Position {
                        line: number,
                        column: 1 + line.chars().take_while(|it| it.is_whitespace()).count(),
                    },
                    field: String::new(),
                    reason,
                }),
            }
            if ranges.len() > 2 * Self::MAX_RANGES {
                ranges = IpRange::outermost(ranges);
                if ranges.len() > Self::MAX_RANGES {
                    return Err(Self::too_long(file));
                }
            }
            if faults.len() == MAX_ERRORS {
                break;
            }
        }
        ConfigErrors::from_faults(file, text, faults).map_or(Ok(ranges), Err)
    }

    /// This list with the ranges of one more file.
    ///
    /// # Errors
    /// If the result has more than [`DenyList::MAX_RANGES`].
    pub fn extended(&self, mut ranges: Vec<IpRange>, file: &Path) -> Result<Self, ConfigErrors> {
        ranges.extend_from_slice(&self.0);
        let list = Self::from(ranges);
        match list.0.len() > Self::MAX_RANGES {
            true => Err(Self::too_long(file)),
            false => Ok(list),
        }
    }

    /// This list without the networks that one of its ranges covers whole.
    #[must_use]
    pub fn sparing(&self, networks: &[IpRange]) -> Self {
        let networks = BTreeSet::from_iter(networks.iter().copied());
        let (mut kept, mut pending) = (Vec::new(), self.0.to_vec());
        while let Some(range) = pending.pop() {
            // A range sorts directly before the ranges inside it.
            match networks.range(range..).next() {
                Some(network) if *network == range => {}
                Some(network) if range.overlaps(network) => pending.extend(range.halves()),
                _ => kept.push(range),
            }
        }
        Self::from(kept)
    }

    fn too_long(file: &Path) -> ConfigErrors {
        let message = format!(
            "with this file, the deny list has more than {} ranges",
            Self::MAX_RANGES
        );
        let reason =
            InvalidValue::new(message).help("remove ranges, or merge them into wider ones");
        ConfigErrors::whole_file(file, reason)
    }

    /// The ranges in ascending order.
    #[must_use]
    pub fn ranges(&self) -> &[IpRange] {
        &self.0
    }

    /// Whether it denies nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The range that contains an address.
    #[must_use]
    pub fn find(&self, address: IpAddr) -> Option<IpRange> {
        let address = address.to_canonical();
        let after = self.0.partition_point(|range| range.base() <= address);
        let candidate = *self.0[..after].last()?;
        candidate.contains(address).then_some(candidate)
    }
}

impl From<Vec<IpRange>> for DenyList {
    fn from(ranges: Vec<IpRange>) -> Self {
        Self(IpRange::outermost(ranges).into())
    }
}

impl From<DenyList> for Vec<IpRange> {
    fn from(list: DenyList) -> Self {
        list.0.to_vec()
    }
}

/// The text of a file that [`DenyList::parse_file`] reads.
impl fmt::Display for DenyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|range| writeln!(f, "{range}"))
    }
}

impl fmt::Debug for DenyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DenyList({} ranges)", self.0.len())
    }
}

/// The range in one line of a file, if it has any.
fn range_of(line: &str) -> Result<Option<IpRange>, InvalidValue> {
    /// A line of Spamhaus's DROP lists. The last one has only metadata.
    #[derive(Deserialize)]
    struct Entry {
        cidr: Option<IpRange>,
        #[serde(rename = "type")]
        kind: Option<String>,
    }

    if line.starts_with('{') {
        let advice = "write one JSON object on each line, with its range in `cidr`";
        return match serde_json::from_str(line) {
            Ok(Entry {
                cidr: Some(range), ..
            }) => deniable(range).map(Some),
            Ok(Entry { kind: Some(_), .. }) => Ok(None),
            Ok(_) => Err(InvalidValue::new("this JSON object has no `cidr`").help(advice)),
            Err(error) => Err(InvalidValue::new(format!("invalid JSON: {error}")).help(advice)),
        };
    }
    let mut parts = line
        .split('#')
        .next()
        .unwrap_or_default()
        .split(';')
        .map(str::trim);
    let Some(content) = parts.next().filter(|it| !it.is_empty()) else {
        return Ok(None);
    };
    if parts.any(|comment| IpRange::parse(comment).is_ok()) {
        let reason = InvalidValue::new(
            "a semicolon starts a comment, so the address after it would not be denied",
        );
        return Err(reason.help("write one address or range on each line"));
    }
    let range = IpRange::parse(content)?;
    // Lists of IPv6 bogons have `::ffff:0:0/96`. No visitor's packet has such a source, and as IPv4 it is everyone.
    if content.contains(':') && range.base().is_ipv4() && range.prefix() == 0 {
        return Ok(None);
    }
    deniable(range).map(Some)
}

fn deniable(range: IpRange) -> Result<IpRange, InvalidValue> {
    match range.prefix() {
        0 => Err(
            InvalidValue::new(format!("{range} would deny every visitor"))
                .help("remove this range"),
        ),
        _ => Ok(range),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> Result<DenyList, ConfigErrors> {
        DenyList::parse_file(text, Path::new("deny.txt")).map(DenyList::from)
    }

    #[test]
    fn comments_line_ends_and_repeated_ranges_are_read() {
        let text = "\u{feff}; a feed\r\n192.0.2.0/24 ; SBL1\r\n\r\n\t192.0.2.7\t# inside\r\u{feff}2001:DB8::/32\n::ffff:198.51.100.1\n::ffff:0:0/96\n192.0.2.0/24";
        assert_eq!(
            parse(text).unwrap().to_string(),
            "192.0.2.0/24\n198.51.100.1\n2001:db8::/32\n"
        );
        assert!(parse("# nothing yet\n").unwrap().is_empty());
    }

    #[test]
    fn each_invalid_line_is_reported_with_its_position() {
        let errors = parse("192.0.2.1\n  192.0.2.1/24\n<html>\n::/0\n").unwrap_err();
        let positions = errors.errors().iter().map(|it| it.position);
        let positions = Vec::from_iter(positions.map(|it| (it.line, it.column)));
        assert_eq!(positions, [(2, 3), (3, 1), (4, 1)]);
        assert!(errors.to_string().contains("would deny every visitor"));
    }

    #[test]
    fn json_lines_are_read_and_an_address_in_a_comment_is_reported() {
        let text =
            "{\"cidr\":\"192.0.2.0/24\",\"sblid\":\"SBL1\"}\n{\"type\":\"metadata\",\"records\":1}";
        assert_eq!(parse(text).unwrap().to_string(), "192.0.2.0/24\n");
        assert!(parse("; 192.0.2.7").unwrap().is_empty());
        for (line, cause) in [
            ("192.0.2.6; 192.0.2.7", "a semicolon"),
            ("{\"ip\": \"192.0.2.7\"}", "has no `cidr`"),
            ("{\"cidr\": \"0.0.0.0/0\"}", "every visitor"),
            ("{", "invalid JSON"),
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn repeated_lines_do_not_count_against_the_limit() {
        let list = parse(&"192.0.2.1\n".repeat(2 * DenyList::MAX_RANGES + 2)).unwrap();
        assert_eq!(list.ranges().len(), 1);
    }

    #[test]
    fn the_limit_applies_to_all_files_together() {
        let file = Path::new("more.txt");
        let address = |number: usize| Ipv4Addr::from(u32::try_from(number).unwrap()).into();
        let ranges = (0..DenyList::MAX_RANGES).map(|it| IpRange::single(address(it)));
        let full = DenyList::from(Vec::from_iter(ranges));
        assert!(full.extended(vec![full.ranges()[7]], file).is_ok());
        let one_more = IpRange::single(address(DenyList::MAX_RANGES));
        let error = full.extended(vec![one_more], file).unwrap_err().to_string();
        assert!(
            error.contains("more.txt") && error.contains("250000"),
            "{error}"
        );
    }

    /// Addresses of both families from a space so small that ranges often overlap.
    fn address() -> impl Strategy<Value = IpAddr> {
        prop_oneof![
            (0..256_u32).prop_map(|it| IpAddr::from(Ipv4Addr::from(it << 24))),
            (0..256_u128).prop_map(|it| IpAddr::from(Ipv6Addr::from(it << 120))),
        ]
    }

    proptest! {
        #[test]
        fn only_a_network_that_a_range_covers_is_spared(
            ranges in prop::collection::vec((address(), 2..9_u8), 0..10),
            (base, prefix) in (address(), 2..9_u8),
            addresses in prop::collection::vec(address(), 30),
        ) {
            let network = IpRange::around(base, prefix);
            let list = DenyList::from(Vec::from_iter(ranges.into_iter().map(|(base, prefix)| IpRange::around(base, prefix))));
            let is_covered = list.find(network.base()).is_some_and(|it| it.prefix() <= prefix);
            let spared = list.sparing(&[network]);
            for address in addresses.into_iter().chain([base]) {
                let is_denied = list.find(address).is_some() && !(is_covered && network.contains(address));
                prop_assert_eq!(spared.find(address).is_some(), is_denied);
            }
        }

        #[test]
        fn a_list_contains_what_its_ranges_contain(
            ranges in prop::collection::vec((address(), 2..10_u8), 0..30),
            addresses in prop::collection::vec(address(), 30),
        ) {
            let ranges = Vec::from_iter(ranges.into_iter().map(|(base, prefix)| IpRange::around(base, prefix)));
            let list = DenyList::from(ranges.clone());
            for address in addresses {
                prop_assert_eq!(list.find(address).is_some(), ranges.iter().any(|it| it.contains(address)));
            }
            prop_assert!(list.ranges().windows(2).all(|it| !it[0].overlaps(&it[1])));
            prop_assert_eq!(parse(&list.to_string()).unwrap(), list);
        }
    }
}
