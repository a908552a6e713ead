//! The keys with which a cluster's API servers verify the broker's tokens.
//!
//! The invariant is that the API servers trust the key of every token that has not expired. The broker signs only with
//! [`TokenKeys::current`], which changes only once every master has the new key. The key that it replaces stays in the cluster
//! file until the last token that it signed has expired.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::clock::{Millis, after, plausible};

/// How long a user's token lasts. Kubernetes issues no shorter one for a ServiceAccount, which older clusters use.
pub(crate) const TOKEN_LIFETIME: Duration = Duration::from_mins(10);

/// Public keys, as `broker_login.keys` has them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenKeys {
    /// The key that the broker signs with.
    pub current: String,
    /// The keys that it signed with before, each with the expiry of its last token.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<(String, Millis)>,
}

impl TokenKeys {
    /// Beside the broker's key and the current one, a cluster file has room for this many.
    const MAX_REPLACED: usize = 2;

    /// Returns the keys for the cluster file, starting with `newest`, the broker's own.
    pub(crate) fn wanted(recorded: Option<&Self>, newest: String, now: Millis) -> Vec<String> {
        let mut keys = vec![newest];
        for key in recorded.into_iter().flat_map(|it| it.in_use(now)) {
            if !keys.contains(key) {
                keys.push(key.clone());
            }
        }
        keys
    }

    /// Records that every master has these keys, which [`Self::wanted`] returned. None means that the release lacks the feature.
    pub(crate) fn confirm(recorded: &mut Option<Self>, installed: &[String], now: Millis) {
        let before = recorded.take();
        let Some(newest) = installed.first() else {
            return;
        };
        let mut replaced = Vec::new();
        if let Some(before) = before {
            replaced.push((before.current, after(now, TOKEN_LIFETIME)));
            replaced.extend(before.replaced);
        }
        replaced.retain(|(key, until)| key != newest && is_ahead(*until, now));
        replaced.truncate(Self::MAX_REPLACED);
        *recorded = Some(Self {
            current: newest.clone(),
            replaced,
        });
    }

    fn in_use(&self, now: Millis) -> impl Iterator<Item = &String> {
        let unexpired = self.replaced.iter().filter(move |it| is_ahead(it.1, now));
        std::iter::once(&self.current).chain(unexpired.map(|it| &it.0))
    }
}

/// A time that a wrong clock has set must not keep a replaced key trusted.
fn is_ahead(until: Millis, now: Millis) -> bool {
    now < plausible(until, TOKEN_LIFETIME, now)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Millis = 60_000;

    #[test]
    fn every_valid_token_has_a_trusted_key_and_a_replaced_key_is_dropped() {
        // Each bit says whether something happens in one of six periods of four minutes.
        for (rotations, failures) in (0..64).flat_map(|a| (0..64).map(move |b| (a, b))) {
            let mut recorded = None;
            let mut trusted = Vec::new();
            let mut tokens: Vec<(String, Millis)> = Vec::new();
            let mut generation = 0;
            for period in 0..10 {
                let now = period * 4 * MINUTE;
                let has = |bits: u32| bits >> period & 1 == 1;
                // Three rotations within a token's lifetime are beyond `MAX_REPLACED`.
                generation += u32::from(has(rotations) && period % 2 == 0);
                trusted = TokenKeys::wanted(recorded.as_ref(), generation.to_string(), now);
                // An apply that fails may still have changed the masters.
                if !has(failures) {
                    TokenKeys::confirm(&mut recorded, &trusted, now);
                }
                tokens.extend(
                    recorded
                        .iter()
                        .map(|it| (it.current.clone(), after(now, TOKEN_LIFETIME))),
                );
                tokens.retain(|it| now < it.1);
                assert!(
                    tokens.iter().all(|it| trusted.contains(&it.0)),
                    "{rotations} {failures} {period}"
                );
            }
            assert_eq!(trusted, [generation.to_string()]);
        }
    }

    #[test]
    fn a_release_without_the_feature_leaves_no_key_to_sign_with() {
        let mut recorded = None;
        TokenKeys::confirm(&mut recorded, &["a".to_owned()], 0);
        TokenKeys::confirm(&mut recorded, &[], 0);
        assert_eq!(recorded, None);
    }
}
