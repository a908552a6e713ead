//! Keeps kubectl's tokens between its runs.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tenant_api::Token;

use crate::files;

const FILE: &str = "tokens.json";

/// By the broker's URL, followed by `ACCOUNT/CLUSTER`.
type Tokens = BTreeMap<String, Cached>;

#[derive(Serialize, Deserialize)]
struct Cached {
    token: Token,
    /// Unix seconds, by this machine's clock.
    received: u64,
}

impl Cached {
    /// Zero if the clock has been set back.
    fn seconds_left(&self) -> u64 {
        let age = now().checked_sub(self.received).unwrap_or(u64::MAX);
        self.token.expires_in.saturating_sub(age)
    }
}

/// A token that has not expired, with its remaining seconds.
pub(crate) fn find(key: &str) -> Option<(Token, u64)> {
    let cached = load().remove(key)?;
    let left = cached.seconds_left();
    (left > 0).then_some((cached.token, left))
}

/// A damaged cache is an empty one.
fn load() -> Tokens {
    files::load(FILE).unwrap_or_default()
}

pub(crate) fn save(key: String, token: Token) -> Result<()> {
    files::update(
        FILE,
        || Ok(load()),
        |tokens| {
            tokens.retain(|_, it| it.seconds_left() > 0);
            tokens.insert(
                key,
                Cached {
                    token,
                    received: now(),
                },
            );
        },
    )
}

/// Forgets those whose keys start so.
pub(crate) fn forget(prefix: &str) -> Result<()> {
    files::update(
        FILE,
        || Ok(load()),
        |tokens| tokens.retain(|key, _| !key.starts_with(prefix)),
    )
}

fn now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |it| it.as_secs())
}
