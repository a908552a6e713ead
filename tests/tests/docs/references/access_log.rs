//! `docs/reference/access-log.md`, from the event that the router emits and the reasons that its parsers give.

use std::collections::BTreeSet;

use crate::manual::read;

#[rustfmt::skip]
const FIELDS: [(&str, &str); 24] = [
    ("time", "When the request's first byte arrived, in RFC 3339"),
    ("client", "The client's address and port; behind a load balancer, those from the PROXY protocol header; behind a trusted CDN, the address in its header and port 0"),
    ("protocol", "The client's HTTP version, or `passthrough` for a [relayed connection](../operator/router/passthrough.md)"),
    ("tls", "`1.2` or `1.3`. Absent on the plain HTTP listener"),
    ("sni", "Whether the client sent a server name"),
    ("resumed", "Whether the TLS session was resumed"),
    ("method", "The request method"),
    ("host", "`Host` or `:authority`"),
    ("path", "The path and query"),
    ("status", "The response status; 499 or 0 if the client left before there was one"),
    ("reason", "Why the router itself rejected or failed the request. Absent otherwise"),
    ("request_bytes", "Size of the request body"),
    ("response_bytes", "Size of the response body"),
    ("duration_us", "Microseconds from the request's first byte to the response's last"),
    ("tenant", "The route's tenant"),
    ("upstream", "The route's upstream"),
    ("endpoint", "The endpoint that responded, or was tried last"),
    ("reused", "Whether the connection to the endpoint came from the pool"),
    ("retries", "How often the request was retried. Absent if never"),
    ("user_agent", "`User-Agent`"),
    ("request_id", "The request's `X-Request-Id`, if [enabled](../operator/monitoring.md#request-ids-and-trace-context)"),
    ("traceparent", "The request's `traceparent`, if [enabled](../operator/monitoring.md#request-ids-and-trace-context)"),
    ("truncated", "`true` if a value was [shortened](limits.md#requests-to-the-router). Absent otherwise"),
    ("target", "Always `access`"),
];

#[test]
fn every_field_and_parser_reason_is_listed() {
    let source = read("router/src/observe/access_log.rs");
    let (_, event) = source.split_once("target: TARGET,").unwrap();
    let event = event.lines().take_while(|it| it.trim() != ");");
    let names = event.filter_map(|it| Some(it.trim().split_once(" = ")?.0));
    let names: Vec<&str> = names.chain(["target"]).collect();
    assert_eq!(names, FIELDS.map(|it| it.0), "describe each field here");

    let fields = FIELDS.map(|(name, meaning)| format!("| `{name}` | {meaning} |\n"));
    let fields = fields.concat();
    let [head, body, response] = ["refusal", "body", "response"].map(reasons);
    let page = format!(
        "\n## Fields\n\n| field | meaning |\n|---|---|\n{fields}\n\
         ## Reasons for malformed HTTP/1.1\n\n| part | status | reasons |\n|---|---|---|\n\
         | Request head | 400, 405, 414, 417, 431, 505 | {head} |\n\
         | Body | 400 or 413 in a request, 502 in a response | {body} |\n\
         | Response head | 502 | {response} |\n"
    );
    super::assert_page_ends_with("docs/reference/access-log.md", &page);
}

fn reasons(module: &str) -> String {
    let source = read(&format!("router/src/wire/http1/{module}.rs"));
    let arms = source.lines().filter_map(|it| it.split_once(" => \""));
    let reasons = arms.filter_map(|(_, rest)| Some(format!("`{}`", rest.strip_suffix("\",")?)));
    let reasons = Vec::from_iter(reasons.collect::<BTreeSet<_>>());
    assert!(!reasons.is_empty(), "{module}");
    reasons.join(", ")
}
