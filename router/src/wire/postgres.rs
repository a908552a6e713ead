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

/// Returns the ErrorResponse for a client without TLS. libpq also gets it when it falls back to plain text after a refused handshake.
pub(crate) fn tls_required() -> Vec<u8> {
    // 57P03 is cannot_connect_now. pg_isready takes any other error for a server that is up.
    const FIELDS: &[u8] = b"SFATAL\0VFATAL\0C57P03\0\
        Munless an error above is the cause: this port selects a database by its host name, which needs TLS: check the host name, and use sslmode=verify-full\0\0";
    [b"E", &(FIELDS.len() as u32 + 4).to_be_bytes()[..], FIELDS].concat()
}
