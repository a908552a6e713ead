//! The SSH host keys that the broker trusts for hosts whose key the pool was not given.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config::pool::parse_host_key;
use nix::unistd::User;

/// The names and the key of each line.
#[derive(Default)]
pub(super) struct KnownHosts(Vec<(String, String)>);

impl KnownHosts {
    /// `~/.ssh/known_hosts` of the user who owns the pool's state directory. Empty if it cannot be read.
    pub(super) fn of_owner(state: &Path) -> Self {
        let read = || {
            let user = User::from_uid(state.metadata().ok()?.uid().into()).ok()??;
            fs::read_to_string(user.dir.join(".ssh/known_hosts")).ok()
        };
        Self::parse(&read().unwrap_or_default())
    }

    pub(super) fn parse(text: &str) -> Self {
        let entry = |line: &str| {
            let (names, key) = line.trim_start().split_once(char::is_whitespace)?;
            Some((names.to_owned(), parse_host_key(key).ok()?))
        };
        Self(text.lines().filter_map(entry).collect())
    }

    /// Patterns and certificates are not considered.
    pub(super) fn keys(&self, name: &str) -> Vec<String> {
        let is_named = |names: &str| {
            names.split(',').any(|it| it == name) || is_hash_of(names, name) == Some(true)
        };
        self.0
            .iter()
            .filter(|it| is_named(&it.0))
            .map(|it| it.1.clone())
            .collect()
    }
}

/// `HashKnownHosts` writes `|1|SALT|HMAC`.
fn is_hash_of(names: &str, name: &str) -> Option<bool> {
    let (salt, hash) = names.strip_prefix("|1|")?.split_once('|')?;
    let key = hmac::Key::new(
        hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        &STANDARD.decode(salt).ok()?,
    );
    Some(hmac::verify(&key, name.as_bytes(), &STANDARD.decode(hash).ok()?).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_and_hashed_names_are_found() {
        let known = KnownHosts::parse(
            "a,10.0.0.1 ssh-ed25519 AAAAone comment\n10.0.0.11 ssh-ed25519 AAAAother\n# 10.0.0.1 ssh-rsa AAAAold\n\
             |1|k+enEmC+CHt3qg0I5nnyVHrE+yc=|ZwOKwXsUBFvdmnVqj28aPWwtjf0= ssh-rsa AAAAtwo\n",
        );
        assert_eq!(
            known.keys("10.0.0.1"),
            ["ssh-ed25519 AAAAone", "ssh-rsa AAAAtwo"]
        );
    }
}
