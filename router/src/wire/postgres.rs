//! The messages that precede TLS on a PostgreSQL connection ("Message Formats" in PostgreSQL's manual).
//!
//! The client requests one kind of encryption at a time, and the server accepts or declines it with one
//! byte. The router accepts only TLS, because it needs the server name to select the route.

/// The client asks for TLS.
pub(crate) const SSL_REQUEST: [u8; 8] = request(5679);
/// The client asks for GSSAPI encryption. libpq sends this first if it has a Kerberos ticket.
pub(crate) const GSSENC_REQUEST: [u8; 8] = request(5680);
/// The server accepts the requested encryption.
pub(crate) const ACCEPTED: u8 = b'S';
/// The server declines the requested encryption.
pub(crate) const DECLINED: u8 = b'N';

const fn request(code: u16) -> [u8; 8] {
    let major = 1234u16.to_be_bytes();
    let minor = code.to_be_bytes();
    [0, 0, 0, 8, major[0], major[1], minor[0], minor[1]]
}

/// The number of bytes that follow, if these start a CancelRequest: a process ID, and a key of 4 to 256 bytes.
pub(crate) fn cancel_request_rest(start: [u8; 8]) -> Option<usize> {
    let [a, b, c, d, code @ ..] = start;
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    (code == request(5678)[4..] && (16..=268).contains(&length)).then(|| length - start.len())
}

/// Returns the ErrorResponse for a client without TLS. Clients also get it when they fall back to plain text, after a wrong
/// password or a refused handshake, and some then show only this error.
pub(crate) fn tls_required(follows_refusal: bool) -> Vec<u8> {
    // pg_isready takes any error but 57P03 (cannot_connect_now) for a server that is up. After 28000, which PostgreSQL itself
    // sends if it requires TLS, `sslmode=allow` tries again with TLS.
    let (code, advice) = if follows_refusal {
        (
            "57P03",
            "check the host name, and that the database is up and admits your address",
        )
    } else {
        (
            "28000",
            "use sslmode=verify-full; if your client has tried TLS first, check the user name and the password",
        )
    };
    let fields = format!(
        "SFATAL\0VFATAL\0C{code}\0Mthis port selects a database by its host name, which needs TLS: {advice}\0\0"
    );
    [
        b"E",
        &(fields.len() as u32 + 4).to_be_bytes()[..],
        fields.as_bytes(),
    ]
    .concat()
}
