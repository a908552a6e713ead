//! The text of bearer tokens.
//!
//! What they begin with is nobody else's: scanners that look for secrets find a leaked one, and call it
//! what it is. Older tokens begin with what GitHub's do, and are as good as they were.

use std::fmt;

use crate::hex::{from_hex, to_hex};

/// Hexadecimal digits of a token's id.
pub const ID_DIGITS: usize = 16;
/// Hexadecimal digits of a token's secret: 256 random bits.
pub const SECRET_DIGITS: usize = 64;

/// A bearer token, taken apart: `gatehouse_<id>_<secret>` of a tenant, `gatehouse-operator_<id>_<secret>` of
/// an operator; older ones are `ghr_<id>_<secret>` and `gho_<id>_<secret>`.
#[derive(Clone, PartialEq, Eq)]
pub struct BearerToken {
    /// Whose token it is.
    pub kind: TokenKind,
    /// [`ID_DIGITS`] hexadecimal digits in lower case; not secret.
    pub id: String,
    /// 256 random bits.
    pub secret: [u8; SECRET_DIGITS / 2],
}

/// The two kinds of token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// `gatehouse_`, or `ghr_`: kept in the store.
    Tenant,
    /// `gatehouse-operator_`, or `gho_`: kept in the operators' file, so that it works while the store does
    /// not.
    Operator,
}

/// A text is not a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not a token of this registry: expected gatehouse_ or gatehouse-operator_, 16 hexadecimal \
     digits, _ and 64 hexadecimal digits"
)]
pub struct NotAToken;

impl TokenKind {
    /// What its tokens begin with.
    #[must_use]
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Tenant => "gatehouse_",
            Self::Operator => "gatehouse-operator_",
        }
    }

    /// What older ones begin with.
    const fn old_prefix(self) -> &'static str {
        match self {
            Self::Tenant => "ghr_",
            Self::Operator => "gho_",
        }
    }
}

impl BearerToken {
    /// Takes the text of a token apart.
    ///
    /// # Errors
    /// It is none; the error does not repeat it.
    pub fn parse(text: &str) -> Result<Self, NotAToken> {
        let (kind, rest) = [TokenKind::Tenant, TokenKind::Operator]
            .into_iter()
            .find_map(|kind| {
                let prefixes = [kind.prefix(), kind.old_prefix()];
                let rest = prefixes.iter().find_map(|it| text.strip_prefix(it));
                Some((kind, rest?))
            })
            .ok_or(NotAToken)?;
        let (id, secret) = rest.split_once('_').ok_or(NotAToken)?;
        let id_bytes: [u8; ID_DIGITS / 2] = from_hex(id).ok_or(NotAToken)?;
        let secret = from_hex(secret).ok_or(NotAToken)?;
        Ok(Self {
            kind,
            id: to_hex(&id_bytes),
            secret,
        })
    }

    /// The text to give to whoever shall use it, as new ones have it. Whoever has it is them: shown once,
    /// kept nowhere.
    #[must_use]
    pub fn reveal(&self) -> String {
        format!("{}{}_{}", self.kind.prefix(), self.id, to_hex(&self.secret))
    }
}

impl fmt::Debug for BearerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}_(secret)", self.kind.prefix(), self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0123456789abcdef";

    fn text(prefix: &str) -> String {
        format!("{prefix}{ID}_{}", "5a".repeat(32))
    }

    #[test]
    fn tokens_come_apart_and_together_again() {
        for (new, old, kind) in [
            ("gatehouse_", "ghr_", TokenKind::Tenant),
            ("gatehouse-operator_", "gho_", TokenKind::Operator),
        ] {
            for prefix in [new, old] {
                let token = BearerToken::parse(&text(prefix)).unwrap();
                assert_eq!(
                    (token.kind, &*token.id, token.secret),
                    (kind, ID, [0x5a; 32])
                );
                assert_eq!(token.reveal(), text(new));
            }
        }
    }

    #[test]
    fn whatever_else_is_no_token() {
        let right = text("gatehouse_");
        let wrong = [
            String::new(),
            "gatehouse_".to_owned(),
            format!("ghr_{ID}"),
            format!("{right}0"),
            right[..right.len() - 1].to_owned(),
            right.replace("gatehouse_", "ghx_"),
            right.replace("gatehouse_", "gatehouse-"),
            right.replace("gatehouse_", "gatehouse_ghr_"),
            right.replace("gatehouse_", ""),
            right.replace("5a", "5A"),
            right.replace("5a", "5g"),
            right.replace("5a5a5a", "é5a5a"),
            format!(" {right}"),
            format!("{right}\n"),
            right.replace(ID, &ID[1..]),
        ];
        for wrong in wrong {
            assert_eq!(BearerToken::parse(&wrong), Err(NotAToken), "{wrong:?}");
        }
    }

    #[test]
    fn a_secret_is_not_shown_by_accident() {
        let token = BearerToken::parse(&text("gatehouse_")).unwrap();
        let shown = format!("{token:?}");
        assert!(shown.contains(ID) && !shown.contains("5a5a"), "{shown}");
    }
}
