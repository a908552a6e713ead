//! `dns.records`: the records that an operator adds to a served zone.

use serde::Serialize;
use serde_json::json;

use crate::error::InvalidValue;
use crate::reader::declare_mapping;
use crate::reader::kinds::{choice, text};

/// As much as one character string holds (RFC 1035, section 3.3).
const MAX_VALUE_BYTES: usize = 255;

declare_mapping! {
    /// One entry of `dns.records`.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize)]
    pub struct StaticRecord {
        /// The labels before the zone, such as `_psl`, or `@` for the zone itself.
        pub name: String = defaulted(text("a name", Some("^(@|[a-z0-9_-]+(\\.[a-z0-9_-]+)*)$"), relative_name), json!("@")),
        /// `TXT` or `CAA`.
        pub kind: RecordKind = required(choice(&[("TXT", RecordKind::Txt), ("CAA", RecordKind::Caa)])),
        /// The text of a TXT record, without quotes, or a CAA record's data, such as `0 issue "letsencrypt.org"`. At most 255 bytes.
        pub value: String = required(text("a record's value", None, short_value)),
    }
    check(f) {
        if kind == Some(RecordKind::Caa) && value.as_ref().is_some_and(|it| CaaProperty::parse(it).is_none()) {
            let reason = InvalidValue::new("is not the data of a CAA record");
            f.refuse("value", reason.help("write the flags, the tag and the value, as in `0 issue \"letsencrypt.org\"`"));
        }
    }
}

/// The type of a [`StaticRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum RecordKind {
    /// Text.
    Txt,
    /// The CAs that may issue certificates.
    Caa,
}

/// The data of a CAA record (RFC 8659, section 4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CaaProperty<'a> {
    /// Whether a CA must understand the tag.
    pub is_critical: bool,
    /// For example `issue` or `issuewild`.
    pub tag: &'a str,
    /// Without its quotes.
    pub value: &'a str,
}

impl<'a> CaaProperty<'a> {
    /// Reads the form of a zone file.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let (flags, rest) = text.trim().split_once(' ')?;
        let (tag, value) = rest.trim_start().split_once(' ')?;
        let is_tag = tag.len() <= 15 && tag.bytes().all(|it| it.is_ascii_alphanumeric());
        (is_tag && matches!(flags, "0" | "128")).then(|| Self {
            is_critical: flags == "128",
            tag,
            value: value.trim_start().trim_matches('"'),
        })
    }
}

fn relative_name(name: &str) -> Result<String, InvalidValue> {
    let is_allowed = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || b"-_".contains(&it);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    if name == "@" || (name.len() <= 100 && name.split('.').all(is_label)) {
        return Ok(name.to_owned());
    }
    let reason = InvalidValue::new("is not a name within the zone");
    Err(reason
        .help("write up to 100 characters in lower case, without the zone and without a final dot"))
}

fn short_value(value: &str) -> Result<String, InvalidValue> {
    match value.len() {
        1..=MAX_VALUE_BYTES => Ok(value.to_owned()),
        _ => Err(InvalidValue::new(format!(
            "must have 1 to {MAX_VALUE_BYTES} bytes"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caa_record_has_flags_a_tag_and_a_value() {
        let property = CaaProperty::parse("128  issuewild \"ca.example; account=7\"").unwrap();
        assert_eq!(
            (property.is_critical, property.tag, property.value),
            (true, "issuewild", "ca.example; account=7")
        );
        for wrong in [
            "letsencrypt.org",
            "issue ca.example",
            "1 issue ca.example",
            "0 is-sue ca.example",
        ] {
            assert_eq!(CaaProperty::parse(wrong), None, "{wrong}");
        }
    }
}
