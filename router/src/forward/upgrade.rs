//! Which request may ask to switch protocols, as WebSocket and SPDY/3.1 (kubectl exec and port-forward) do.

use crate::wire::http1::head::{RequestHead, Version};

/// The protocol a request may switch to, if it asks for one that the configuration lists. A
/// request with a body, or of HTTP/1.0, goes on as plain HTTP.
pub(crate) fn allowed_upgrade<'b>(
    request: &RequestHead<'_, 'b>,
    allowed: &[String],
) -> Option<&'b str> {
    let wanted = request.upgrade?;
    let fits = request.version == Version::Http11
        && request.framing.is_bodyless()
        && allowed.iter().any(|name| name.eq_ignore_ascii_case(wanted));
    fits.then_some(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::http1::FieldSlots;
    use crate::wire::http1::head::{HeadLimits, parse_request};

    /// What a request of these lines may switch to where `SPDY/3.1` is listed.
    fn allowed(lines: &str) -> Option<String> {
        let text =
            format!("{lines}\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: spdy/3.1\r\n\r\n");
        let limits = HeadLimits {
            bytes: 1024,
            fields: 10,
        };
        let mut slots = FieldSlots::new();
        let request = parse_request(text.as_bytes(), &mut slots, &limits)
            .unwrap()
            .unwrap();
        allowed_upgrade(&request, &["SPDY/3.1".to_owned()]).map(str::to_owned)
    }

    #[test]
    fn only_a_request_without_a_body_may_switch() {
        let spdy = Some("spdy/3.1".to_owned());
        assert_eq!(allowed("GET / HTTP/1.1"), spdy);
        // As kubectl sends it.
        assert_eq!(allowed("POST / HTTP/1.1\r\nContent-Length: 0"), spdy);
        assert_eq!(allowed("POST / HTTP/1.1\r\nContent-Length: 00"), spdy);
        for body in ["Content-Length: 1", "Transfer-Encoding: chunked"] {
            assert_eq!(
                allowed(&format!("POST / HTTP/1.1\r\n{body}")),
                None,
                "{body}"
            );
        }
        assert_eq!(allowed("GET / HTTP/1.0"), None);
    }
}
