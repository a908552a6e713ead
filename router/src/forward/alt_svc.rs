//! Advertises HTTP/3 (RFC 7838).

use super::edits::{AltSvc, Edits};
use super::peer::{Head, Request};

/// The edits of a final response, if its `Alt-Svc` must change.
///
/// Clients remember the header for a day, so only a connection's first response has it. An endpoint's own names a port behind the router.
#[inline]
pub(super) fn edits(request: &Request<'_>, head: Head<'_>, edits: Option<&Edits>) -> Option<Edits> {
    if !request.worker.serves_http3.get() || head.status() < 200 {
        return None;
    }
    let alt_svc = if request.client.needs_alt_svc.take() {
        AltSvc::Advertise(request.facts.port.unwrap_or(443))
    } else if has_alt_svc(head) {
        AltSvc::Remove
    } else {
        return None;
    };
    Some(Edits {
        alt_svc: Some(alt_svc),
        ..edits.cloned().unwrap_or_default()
    })
}

fn has_alt_svc(head: Head<'_>) -> bool {
    match head {
        Head::Http1(head) => head
            .end_to_end_fields()
            .any(|(name, _)| name.eq_ignore_ascii_case(b"alt-svc")),
        Head::Http2 { parts, .. } => parts.headers.contains_key(http::header::ALT_SVC),
    }
}
