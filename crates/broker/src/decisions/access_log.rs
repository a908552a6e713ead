//! Merges the routers' access logs for a tenant, and explains their errors. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use tenant_api::{AccessLog, HostTraffic, LoggedRequest};

use crate::model::access_log::{Cursor, HEALTH_CHECK_AGENT, LogQuery, RouterLog};
use crate::model::bounds::MAX_ITEMS;

/// Reads a status such as `404`, a class such as `5xx`, or a range such as `400-599`.
pub(crate) fn parse_statuses(text: &str) -> Option<RangeInclusive<u16>> {
    let text = text.to_ascii_lowercase();
    let (first, last) = match (text.strip_suffix("xx"), text.split_once('-')) {
        (Some(class), _) => (format!("{class}00"), format!("{class}99")),
        (None, Some((first, last))) => (first.to_owned(), last.to_owned()),
        (None, None) => (text.clone(), text),
    };
    let [first, last] =
        [first, last].map(|it| it.parse().ok().filter(|it| (100..=599).contains(it)));
    Some(first?..=last?).filter(|it| !it.is_empty())
}

/// `api_host` is the host name of the cluster's Kubernetes API.
pub(crate) fn merge(query: &LogQuery, logs: Vec<RouterLog>, api_host: &str) -> AccessLog {
    let mut merged = AccessLog {
        partial: logs.is_empty(),
        ..AccessLog::default()
    };
    let mut cursor = Cursor::default();
    let mut hosts = BTreeMap::<String, HostTraffic>::new();
    for RouterLog { router, page } in logs {
        // A router that is back continues where the reader has left it.
        if let Some(position) = page
            .as_ref()
            .map(|it| it.position)
            .or(query.cursor.position(&router))
        {
            cursor.set(&router, position);
        }
        merged.partial |= page.is_none();
        let page = page.unwrap_or_default();
        merged.skipped |= page.skipped;
        let requests = page.requests.into_iter();
        merged
            .requests
            .extend(requests.filter(|request| !is_health_check(request)));
        for counted in page.hosts {
            let sum = hosts.entry(counted.host.clone()).or_default();
            sum.host = counted.host;
            sum.requests += counted.requests;
            sum.client_errors += counted.client_errors;
            sum.server_errors += counted.server_errors;
        }
    }
    merged.requests.sort_by(|a, b| a.time.cmp(&b.time));
    let surplus = merged.requests.len().saturating_sub(query.limit);
    merged.requests.drain(..surplus);
    merged.skipped |= surplus > 0 && query.cursor != Cursor::default();
    for request in &mut merged.requests {
        let is_api = request.host == api_host;
        // The query of `kubectl exec` has its command line, which a viewer must not see.
        if let Some(start) = request.path.find('?').filter(|_| is_api) {
            request.path.truncate(start);
        }
        request.explanation = explain(request, is_api).map(str::to_owned);
    }
    merged.hosts = hosts.into_values().collect();
    merged.hosts.sort_by_key(|it| Reverse(it.requests));
    merged.hosts.truncate(MAX_ITEMS);
    merged.cursor = cursor.to_string();
    merged
}

/// A visitor can send that user agent too, but hides only its requests for these two paths.
fn is_health_check(request: &LoggedRequest) -> bool {
    request.user_agent == HEALTH_CHECK_AGENT && ["/version", "/healthz"].contains(&&*request.path)
}

/// The router's reasons are codes of its access log, which stay the same between versions.
fn explain(request: &LoggedRequest, is_api: bool) -> Option<&'static str> {
    let Some(reason) = request.reason.as_deref() else {
        return explain_response(request.status).filter(|_| !is_api);
    };
    Some(match reason {
        "client-not-allowed" if is_api => {
            "the client's address is not in the allow list: add it to the parameter api_allow"
        }
        "client-not-allowed" => {
            "the client's address is not in the allow list: add it to the parameter apps_allow, or to the Service's loadBalancerSourceRanges"
        }
        "client-denied" => {
            "the client's address is in the parameter apps_deny, or in the operator's deny list"
        }
        "client-rate-limit" => {
            "the client has exceeded the parameter apps_rate_limit, or the operator's limit for one client"
        }
        "client-connection-limit" => {
            "the client has more open requests than the operator allows one client"
        }
        "client-gone" | "client-stalled" => {
            "the client gave up or was too slow; if that took long, check how fast the application responds"
        }
        "body-too-large" => "the request's body exceeds the operator's limit",
        "idle-timeout" => "the connection was idle for too long: let the client send keep-alives",
        "route-deleted" => "the host name or the port was removed while the connection was open",
        "upstream-stalled" => {
            "the cluster did not respond in time: check the application's log and load"
        }
        "upstream-not-postgres-tls" => "the Service is not PostgreSQL with TLS: set `ssl = on`",
        "upstream-gone" | "upstream-lost" => {
            "the cluster closed the connection, or a node has failed: check `gatehouse show`"
        }
        _ if reason.starts_with("tenant-") || reason.ends_with("-limit") => {
            "the cluster has reached its limit at the router, often because an application responds slowly: fix that, or ask the operator for a higher limit"
        }
        _ if request.status >= 500 => {
            "the router cannot use the cluster's nodes: check `gatehouse show`, and contact the operator if this lasts"
        }
        _ => "the router rejected the request as malformed",
    })
}

/// The ingress controller's own errors look like an application's.
fn explain_response(status: u16) -> Option<&'static str> {
    Some(match status {
        404 => {
            "the cluster sent this: the application lacks the path, or no Ingress has the host name and the path"
        }
        413 => {
            "the cluster sent this: the body exceeds the limit of the Ingress or of the application"
        }
        502 => {
            "the cluster sent this, usually because the ingress cannot connect to a pod: check that the Service has a ready pod, and that its targetPort is the port on which the container listens"
        }
        503 => {
            "the cluster sent this, usually because the Service has no ready pod: check the workloads in `gatehouse show`, the Service's selector, and its name and port in the Ingress"
        }
        504 => {
            "the cluster sent this, usually because the application responded too slowly, or a NetworkPolicy blocks the ingress"
        }
        _ => return None,
    })
}

/// Queries often have secrets, such as the token of a password reset.
pub(crate) fn remove_queries(log: &mut AccessLog) {
    for path in log.requests.iter_mut().map(|it| &mut it.path) {
        path.truncate(path.find('?').unwrap_or(path.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::access_log::LogPage;

    fn log(router: &str, position: u64, times: &[&str]) -> RouterLog {
        let request = |time: &&str| LoggedRequest {
            time: (*time).to_owned(),
            host: "api".to_owned(),
            path: "/exec?command=secret".to_owned(),
            ..LoggedRequest::default()
        };
        let host = HostTraffic {
            host: "api".to_owned(),
            requests: position,
            ..HostTraffic::default()
        };
        let page = LogPage {
            requests: times.iter().map(request).collect(),
            position,
            skipped: false,
            hosts: vec![host],
        };
        RouterLog {
            router: router.to_owned(),
            page: (position > 0).then_some(page),
        }
    }

    #[test]
    fn routers_are_merged_by_time_and_one_that_fails_keeps_its_position() {
        let mut query = LogQuery {
            cluster: "k1".to_owned(),
            cursor: Cursor::default(),
            host: None,
            statuses: 0..=999,
            limit: 2,
        };
        let first = merge(
            &query,
            vec![log("a", 7, &["1", "3"]), log("b", 9, &["2"])],
            "api",
        );
        assert_eq!(
            Vec::from_iter(first.requests.iter().map(|it| &*it.time)),
            ["2", "3"]
        );
        assert_eq!(
            (first.skipped, first.partial, first.hosts[0].requests),
            (false, false, 16)
        );
        assert_eq!(first.requests[0].path, "/exec");

        query.cursor = Cursor::parse(&first.cursor).unwrap();
        let second = merge(
            &query,
            vec![log("a", 10, &["4", "5", "6"]), log("b", 0, &[])],
            "api",
        );
        assert!(second.skipped && second.partial);
        let cursor = Cursor::parse(&second.cursor).unwrap();
        assert_eq!(
            ["a", "b"].map(|it| cursor.position(it)),
            [Some(10), Some(9)]
        );
    }

    #[test]
    fn a_status_filter_is_a_code_a_class_or_a_range() {
        assert_eq!(
            ["404", "5XX", "400-599"].map(parse_statuses),
            [404..=404, 500..=599, 400..=599].map(Some)
        );
        for wrong in ["", "xx", "40x", "6xx", "99", "500-400", "4xx-5xx", "é"] {
            assert_eq!(parse_statuses(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_path_keeps_nothing_of_its_query() {
        let mut log = AccessLog::default();
        log.requests.resize_with(2, Default::default);
        log.requests[0].path = "/reset?token=a?b".to_owned();
        log.requests[1].path = "/shop".to_owned();
        remove_queries(&mut log);
        assert_eq!(
            [&log.requests[0].path, &log.requests[1].path],
            ["/reset", "/shop"]
        );
    }
}
