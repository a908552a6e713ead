//! The `broker_login` section of `cluster.yaml`, and what the broker and the API servers must agree on.

use crate::error::InvalidValue;
use crate::reader::declare_mapping;
use crate::reader::kinds::{Text, list, text};

/// The issuer of the broker's tokens. It is only a name, and `oidc.issuer` may not have its host, so the two never collide.
pub const ISSUER: &str = "https://kubernetes.default.svc/gatehouse-broker";
/// The API servers put this before the user name and each group of a token, which therefore cannot name a built-in identity.
pub const PREFIX: &str = "gatehouse:";
/// The group of an account's administrators, without [`PREFIX`].
pub const ADMINS: &str = "admins";
/// The group of its viewers, without [`PREFIX`].
pub const VIEWERS: &str = "viewers";
/// The group of its members, without [`PREFIX`]. Gatehouse binds no role to it.
pub const MEMBERS: &str = "members";

/// The length of a P-256 coordinate in base64url.
const COORDINATE_CHARS: usize = 43;
const MAX_KEYS: usize = 4;

declare_mapping! {
    /// The keys with which a broker signs its users' tokens for this cluster.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct BrokerLogin {
        /// P-256 public keys, each written as `X.Y` with the coordinates in base64url.
        pub keys: Vec<String> = required(list(public_key()).of_length(1..=MAX_KEYS)),
    }
}

fn public_key() -> Text<String> {
    text(
        "a public key",
        Some(r"^[A-Za-z0-9_-]{43}\.[A-Za-z0-9_-]{43}$"),
        |value| {
            let is_coordinate = |text: &str| {
                let is_base64url = |it: u8| it.is_ascii_alphanumeric() || b"-_".contains(&it);
                text.len() == COORDINATE_CHARS && text.bytes().all(is_base64url)
            };
            match value.split_once('.') {
                Some((x, y)) if is_coordinate(x) && is_coordinate(y) => Ok(value.to_owned()),
                _ => Err(InvalidValue::new("is not a P-256 public key")
                    .help("write the `x` and `y` of its JSON Web Key, with a dot between them")),
            }
        },
    )
}
