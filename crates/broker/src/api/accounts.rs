//! HTTP basic authentication of the API's users.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Result, ensure};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config::broker::Account;
use zeroize::Zeroizing;

/// Long enough that guessing is futile without a rate limit.
const MIN_PASSWORD_CHARS: usize = 16;
const MAX_PASSWORD_FILE: u64 = 4096;

/// The accounts by name, with the digests of their passwords.
pub(crate) struct Accounts(HashMap<String, (Arc<Account>, Digest)>);

impl Accounts {
    pub(crate) fn load(accounts: &[Account]) -> Result<Self> {
        let mut loaded = HashMap::new();
        for account in accounts {
            let file = &account.password_file;
            let bytes = daemon::files::read_owners(file, MAX_PASSWORD_FILE);
            let bytes = Zeroizing::new(bytes.map_err(|problem| problem.of(file))?);
            let text = config::document::text_of(&bytes, file)?;
            let password = text.trim_start_matches('\u{feff}').trim();
            ensure!(
                password.chars().count() >= MIN_PASSWORD_CHARS && !password.contains('\n'),
                "{}: the password must be one line of at least {MIN_PASSWORD_CHARS} characters: \
                 generate one with `openssl rand -hex 24`",
                file.display()
            );
            let entry = (
                Arc::new(account.clone()),
                digest(&SHA256, password.as_bytes()),
            );
            loaded.insert(account.name.clone(), entry);
        }
        Ok(Self(loaded))
    }

    /// The account that an `Authorization` header proves. The error has the account that it names, if there is one.
    pub(crate) fn authenticate(&self, header: &str) -> Result<Arc<Account>, Option<&str>> {
        let (name, given) = credentials(header).ok_or(None)?;
        let (account, expected) = self.0.get(&name).ok_or(None)?;
        verify_slices_are_equal(given.as_ref(), expected.as_ref())
            .map_err(|_| Some(&*account.name))?;
        Ok(Arc::clone(account))
    }
}

/// The user name, and the digest of the password.
fn credentials(header: &str) -> Option<(String, Digest)> {
    let (scheme, encoded) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("basic").then_some(())?;
    let decoded = Zeroizing::new(STANDARD.decode(encoded.trim()).ok()?);
    let (name, password) = str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some((name.to_owned(), digest(&SHA256, password.as_bytes())))
}
