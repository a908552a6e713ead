//! The loopback address: metrics, health, and the fleet page with the JSON that its script polls.
//!
//! The JSON is private to the page. Clusters are searched and paged here, so its size does not grow with the fleet.

use std::sync::PoisonError;

use axum::extract::Query;
use axum::http::StatusCode;
use daemon::page::{JSON, METRICS, Request, Response, TEXT, answer};
use daemon::status_page::{Asset, asset, with_security_headers};
use serde::Deserialize;
use serde_json::{Value, json};

use super::metrics::{LaneLoad, Numbers};
use super::reporter;
use crate::decisions::schedule::Lane;
use crate::fleet::{Fleet, Summary};
use crate::model::record::Phase;
use crate::shared::Broker;

const PAGE_ROWS: usize = 50;
/// Longest search text, in characters. The page's search field has the same limit.
const MAX_SEARCH: usize = 300;
/// Problems shown for one cluster.
const SHOWN_PROBLEMS: usize = 3;

const ASSETS: &[Asset] = &[
    ("/", include_str!("assets/index.html")),
    ("/status/style.css", include_str!("assets/style.css")),
    ("/status/main.js", include_str!("assets/main.js")),
    ("/status/fleet.js", include_str!("assets/fleet.js")),
    ("/status/format.js", include_str!("assets/format.js")),
];

/// The query string.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Selection {
    q: String,
    /// From 1.
    page: usize,
    /// Only clusters that need attention.
    attention: bool,
}

pub(super) fn respond(broker: &Broker, request: &Request) -> Response {
    with_security_headers(match request.uri().path() {
        "/status/fleet" => data(broker, request),
        "/metrics" => answer(StatusCode::OK, METRICS, metrics(broker)),
        "/healthz" if broker.view.is_connected() => answer(StatusCode::OK, TEXT, "ok\n"),
        "/healthz" => answer(
            StatusCode::SERVICE_UNAVAILABLE,
            TEXT,
            "the store is unavailable\n",
        ),
        path => asset(ASSETS, path).unwrap_or_else(|| {
            let text = "unknown path: use /, /metrics or /healthz\n";
            answer(StatusCode::NOT_FOUND, TEXT, text)
        }),
    })
}

fn metrics(broker: &Broker) -> String {
    let fleet = reporter(broker).fleet(&broker.view.snapshot());
    let load = |lane: Lane| {
        let (queued, running) = broker.view.load(lane);
        LaneLoad {
            name: format!("{lane:?}").to_lowercase(),
            queued,
            running,
        }
    };
    let numbers = Numbers {
        store_connected: fleet.store_connected,
        is_paused: fleet.paused,
        is_outage: fleet.outage,
        problems: fleet.problems.len(),
        totals: fleet.totals,
        infrastructure: fleet.infrastructure,
        clusters: &fleet.clusters,
        upgrade: fleet.upgrade.as_ref(),
        backup_disk: *broker
            .backup_disk
            .lock()
            .unwrap_or_else(PoisonError::into_inner),
        backup_interval: broker.config.backups.every,
        lanes: Lane::ALL.into_iter().map(load).collect(),
        tasks: broker.tasks.values(),
        responses: broker.responses.values(),
    };
    numbers.render()
}

fn data(broker: &Broker, request: &Request) -> Response {
    let invalid = |why: String| answer(StatusCode::BAD_REQUEST, TEXT, why + "\n");
    match Query::<Selection>::try_from_uri(request.uri()) {
        Err(error) => invalid(error.body_text()),
        Ok(selection) if selection.q.chars().count() > MAX_SEARCH => {
            invalid(format!("q is longer than {MAX_SEARCH} characters"))
        }
        Ok(selection) => {
            let fleet = reporter(broker).fleet(&broker.view.snapshot());
            answer(StatusCode::OK, JSON, select(&fleet, &selection).to_string())
        }
    }
}

/// The overview and one page of clusters: those with problems first, then busy ones, and deleted ones last.
fn select(fleet: &Fleet, selection: &Selection) -> Value {
    let words: Vec<&str> = selection.q.split_whitespace().collect();
    let is_wanted =
        |it: &&Summary| !(selection.attention && it.problems.is_empty()) && matches(it, &words);
    let mut rows: Vec<&Summary> = fleet.clusters.iter().filter(is_wanted).collect();
    rows.sort_by_key(|it| {
        let is_deleted = it.phase == Phase::Deleted;
        (it.problems.is_empty(), it.activity.is_none(), is_deleted)
    });
    let pages = rows.len().div_ceil(PAGE_ROWS).max(1);
    let page = selection.page.clamp(1, pages);
    let start = (page - 1) * PAGE_ROWS;
    let row = |cluster: &&Summary| {
        let mut shown = (*cluster).clone();
        shown.problems.truncate(SHOWN_PROBLEMS);
        shown.notices.truncate(SHOWN_PROBLEMS);
        let more = cluster.problems.len() - shown.problems.len();
        json!({ "state": cluster.state(), "cluster": shown, "more_problems": more })
    };
    let upgrade = fleet.upgrade.as_ref().map(|it| {
        json!({
            "state": it.state,
            "release": it.release,
            "failure": it.failure,
            "upgraded": it.upgraded,
            "left": it.upgrading.len() + it.waiting.len(),
            "skipped": it.skipped.len() + it.blocked.len(),
        })
    });
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "now": fleet.now,
        "store_connected": fleet.store_connected,
        "latest_release": fleet.latest_release,
        "paused": fleet.paused,
        "problems": fleet.problems,
        "totals": fleet.totals,
        "infrastructure": fleet.infrastructure,
        "has_recent_backup": fleet.infrastructure.offsite_backup.as_ref().is_some_and(|it| it.is_recent(fleet.now)),
        "upgrade": upgrade,
        "total": rows.len(),
        "start": start,
        "page": page,
        "pages": pages,
        "rows": rows[start..].iter().take(PAGE_ROWS).map(row).collect::<Vec<_>>(),
    })
}

/// Whether each word is in one of the cluster's texts, in any case. `tenant:NAME`, `COMPONENT=VERSION` and the name of a state match exactly.
fn matches(cluster: &Summary, words: &[&str]) -> bool {
    words.iter().all(|word| {
        if let Some(tenant) = word.strip_prefix("tenant:") {
            return cluster.tenant == tenant;
        }
        if let Some((name, version)) = word.split_once('=')
            && let Some(component) = cluster.components.get(name)
        {
            return component.version == version;
        }
        let word = word.to_lowercase();
        if Summary::STATES.contains(&word.as_str()) {
            return cluster.state() == word;
        }
        let version = cluster.kubernetes.to_string();
        let (name, tenant) = (&cluster.name, &cluster.tenant);
        [name, tenant, &cluster.instance_id, &cluster.plan, &version]
            .into_iter()
            .chain(&cluster.activity)
            .chain(&cluster.notices)
            .chain(
                cluster
                    .problems
                    .iter()
                    .flat_map(|it| [&it.source, &it.message]),
            )
            .any(|it| it.to_lowercase().contains(&word))
    })
}
