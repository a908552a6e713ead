//! The headers that a route sets and removes.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::{InvalidValue, quoted};
use crate::reader::kinds::{list, named, text};
use crate::reader::{Fields, Mapping};

const MAX_RULES: usize = 32;
/// Names and values together.
const MAX_BYTES: usize = 4 * 1024;
/// No underscores: some servers read them as hyphens, which would get around the lists below.
pub(crate) const NAME_PATTERN: &str = "^[A-Za-z0-9-]+$";

/// Headers that no rule may name, and why. A final `*` matches any ending.
const RESERVED: [(&str, &str); 3] = [
    (
        "connection content-encoding content-length content-range expect host http2-settings keep-alive \
         proxy proxy-* sec-websocket-* te trailer transfer-encoding upgrade",
        "it controls routing, framing or the connection",
    ),
    (
        "cf-connecting-ip fastly-client-ip forwarded true-client-ip x-client-ip x-cluster-client-ip \
         x-forwarded* x-original-* x-real-ip x-rewrite-url",
        "it says where a request came from",
    ),
    (
        "traceparent tracestate x-request-id",
        "it identifies the request",
    ),
];

/// Headers that a rule may remove, but not set.
const REMOVE_ONLY: [(&str, &str); 2] = [
    ("strict-transport-security", "the option `hsts` sets it"),
    (
        "clear-site-data nel public-key-pins* set-cookie*",
        "browsers can apply it to other hosts of the domain",
    ),
];

/// Changes to the headers of a request or a response. Names are in lower case.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct HeaderRules {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    set: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    remove: BTreeSet<String>,
}

impl HeaderRules {
    /// The headers to add.
    pub fn added(&self) -> impl Iterator<Item = (&str, &str)> {
        self.set.iter().map(|(name, value)| (&**name, &**value))
    }

    /// The names of the headers to remove before that.
    pub fn removed(&self) -> impl Iterator<Item = &str> {
        self.set.keys().chain(&self.remove).map(String::as_str)
    }
}

impl Mapping for HeaderRules {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let set = f.optional(
            "set",
            "Headers to set, by name. Each replaces all headers of that name.",
            named(
                NAME_PATTERN,
                settable,
                text("a header value", Some("^[ -~]*$"), value),
            ),
        );
        let remove = f.optional(
            "remove",
            "Names of headers to remove.",
            list(text("a header name", Some(NAME_PATTERN), removable)),
        );
        let (set, remove) = (set?.unwrap_or_default(), remove?.unwrap_or_default());
        let count = set.len() + remove.len();
        let set = set
            .into_iter()
            .map(|(name, value)| (name.to_ascii_lowercase(), value));
        let rules = Self {
            set: set.collect(),
            remove: remove.into_iter().collect(),
        };
        let texts = rules.removed().chain(rules.added().map(|(_, value)| value));
        let bytes: usize = texts.map(str::len).sum();
        let message = if !(1..=MAX_RULES).contains(&count) {
            format!("needs 1 to {MAX_RULES} headers in `set` and `remove`, found {count}")
        } else if bytes > MAX_BYTES {
            format!("has {bytes} bytes of names and values; the limit is {MAX_BYTES}")
        } else if rules.removed().collect::<BTreeSet<_>>().len() < count {
            "names a header twice; keep one rule for each".to_owned()
        } else {
            return Some(rules);
        };
        f.refuse_all(InvalidValue::new(message));
        None
    }
}

/// A header name, in lower case.
pub(crate) fn header_name(name: &str) -> Result<String, InvalidValue> {
    if name.is_empty()
        || !name
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || it == b'-')
    {
        let reason = InvalidValue::new(format!("{} is not a header name", quoted(name)));
        return Err(reason.help("use letters, digits and hyphens"));
    }
    Ok(name.to_ascii_lowercase())
}

fn removable(name: &str) -> Result<String, InvalidValue> {
    let name = header_name(name)?;
    reject_listed(&name, &RESERVED)?;
    Ok(name)
}

fn settable(name: &str) -> Result<(), InvalidValue> {
    reject_listed(&removable(name)?, &REMOVE_ONLY)
}

fn reject_listed(name: &str, lists: &[(&str, &str)]) -> Result<(), InvalidValue> {
    let matches = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    };
    match lists.iter().find(|it| it.0.split(' ').any(matches)) {
        Some((_, why)) => {
            let reason = InvalidValue::new(format!("{} is reserved: {why}", quoted(name)));
            Err(reason.help("remove the rule"))
        }
        None => Ok(()),
    }
}

fn value(value: &str) -> Result<String, InvalidValue> {
    // HTTP/2 forbids spaces at either end (RFC 9113, section 8.2.1).
    if value != value.trim() || !value.bytes().all(|it| (b' '..=b'~').contains(&it)) {
        let reason = InvalidValue::new("is not a header value");
        return Err(reason.help("use printable ASCII on one line, with no space at either end"));
    }
    Ok(value.to_owned())
}
