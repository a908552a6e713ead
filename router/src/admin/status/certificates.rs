//! The table of certificates, the first to expire first.

use std::collections::HashSet;
use std::time::SystemTime;

use daemon::timestamp::unix_seconds;
use serde_json::{Value, json};

use super::View;
use super::table::Selection;
use crate::observe::acme::NameState;
use crate::tls::ServedCertificate;

/// A certificate needs attention from this many seconds before it expires.
const EXPIRES_SOON: i64 = 14 * 24 * 3600;
/// Names that a row lists.
const SHOWN_NAMES: usize = 6;

/// One certificate.
pub(super) struct Entry<'a> {
    /// `None` for the registry API's.
    certificate: Option<&'a ServedCertificate>,
    source: &'a str,
    /// Unix seconds.
    pub(super) expires: i64,
    pub(super) state: &'static str,
}

pub(super) fn entries<'a>(view: &'a View<'_>) -> impl Iterator<Item = Entry<'a>> {
    let now = unix_seconds(SystemTime::now()).cast_signed();
    let entry = move |certificate, source, expires: i64| Entry {
        certificate,
        source,
        expires,
        state: state(expires - now),
    };
    let files = view.snapshot.certificates.iter();
    let files = files.map(move |it| entry(Some(&**it), it.pair(), it.not_after()));
    // They may be short-lived, so an early expiry matters only if the renewal is stuck.
    let acme = view.admin.metrics.acme.status();
    let stuck = acme
        .names
        .iter()
        .filter(|it| it.overdue || matches!(it.state, NameState::Failed | NameState::Limited));
    let stuck: HashSet<String> = stuck.map(|it| it.name.clone()).collect();
    let automatic = view.snapshot.automatic.iter().map(move |it| {
        let mut entry = entry(Some(&**it), "ACME", it.not_after());
        if entry.expires >= now && !it.names().any(|name| stuck.contains(&name)) {
            entry.state = "ok";
        }
        entry
    });
    let api = view.admin.metrics.registry.api.certificate_expiry();
    files
        .chain(automatic)
        .chain(api.map(|expires| entry(None, "registry.api.certificate", expires)))
}

impl Entry<'_> {
    fn names(&self) -> Vec<String> {
        (self.certificate).map_or_else(
            || vec!["registry API".to_owned()],
            |it| it.names().collect(),
        )
    }
}

fn state(seconds_left: i64) -> &'static str {
    match seconds_left {
        ..0 => "expired",
        0..EXPIRES_SOON => "expires soon",
        _ => "ok",
    }
}

pub(super) fn table(view: &View<'_>, selection: &Selection) -> Value {
    let is_wanted = |entry: &Entry<'_>| {
        selection.allows_tenant(None)
            && selection.matches(&[&entry.names().join(" "), entry.source])
            && (!selection.failing || entry.state != "ok")
    };
    let rows = entries(view).filter(is_wanted).collect();
    selection.page(
        rows,
        |it| {
            (
                it.expires,
                it.source,
                it.certificate.and_then(|it| it.names().next()),
            )
        },
        row,
    )
}

fn row(entry: &Entry<'_>) -> Value {
    let names = entry.names();
    let (shown, more) = names.split_at(names.len().min(SHOWN_NAMES));
    let key = entry
        .certificate
        .map(|it| format!("{:?}", it.algorithm()).to_uppercase());
    json!({
        "state": entry.state,
        "names": shown,
        "more_names": more.len(),
        "expires": entry.expires,
        "key": key.unwrap_or_default(),
        "source": entry.source,
    })
}
