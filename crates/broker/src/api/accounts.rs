//! The API's accounts, and their passwords.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, ensure};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config::broker::Account;
use zeroize::Zeroizing;

use crate::storage::view::Records;

/// Long enough that guessing is futile without a rate limit.
const MIN_PASSWORD_CHARS: usize = 16;
const MAX_PASSWORD_FILE: u64 = 4096;

/// The accounts by name, with the digests of their passwords.
#[derive(Clone)]
pub(crate) struct Accounts(BTreeMap<String, (Arc<Account>, Option<Digest>)>);

impl Accounts {
    pub(crate) fn load(accounts: &[Account]) -> Result<Self> {
        let mut loaded = BTreeMap::new();
        for account in accounts {
            let password = account.password_file.as_deref().map(read_password);
            let mut account = account.clone();
            // Only the operator names accounts, so no customer can claim this.
            if account.name == "cloud-foundry" && account.tenant.is_none() {
                account.marketplace.get_or_insert(true);
            }
            loaded.insert(
                account.name.clone(),
                (Arc::new(account), password.transpose()?),
            );
        }
        Ok(Self(loaded))
    }

    /// An account that has clusters of other tenants is a marketplace, unless its entry says otherwise.
    pub(crate) fn recognize_marketplaces(&mut self, records: &Records) {
        for cluster in records.clusters().filter(|it| it.tenant != it.account) {
            if let Some((account, _)) = self.0.get_mut(&cluster.account)
                && account.tenant.is_none()
                && account.marketplace.is_none()
            {
                tracing::warn!(
                    account = account.name,
                    "an account has clusters of other tenants, and so counts as a marketplace: set its `marketplace`"
                );
                Arc::make_mut(account).marketplace = Some(true);
            }
        }
    }

    /// The account that an `Authorization` header proves. The error has the account that it names, if there is one.
    pub(crate) fn authenticate(&self, header: &str) -> Result<Arc<Account>, Option<&str>> {
        let decoded = basic_credentials(header).ok_or(None)?;
        let text = str::from_utf8(&decoded).map_err(|_| None)?;
        let (name, password) = text.split_once(':').ok_or(None)?;
        self.verify(name, password)
    }

    /// The same for a name and a password.
    pub(crate) fn verify(&self, name: &str, password: &str) -> Result<Arc<Account>, Option<&str>> {
        let given = digest(&SHA256, password.as_bytes());
        let (account, expected) = self.0.get(name).ok_or(None)?;
        if expected.is_some_and(|it| verify_slices_are_equal(given.as_ref(), it.as_ref()).is_ok()) {
            return Ok(Arc::clone(account));
        }
        Err(Some(&account.name))
    }

    /// An account that has a password, and the password's digest.
    pub(crate) fn with_password(&self, name: &str) -> Option<(&Arc<Account>, &Digest)> {
        let (account, password) = self.0.get(name)?;
        Some((account, password.as_ref()?))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Account>> {
        self.0.values().map(|it| &it.0)
    }
}

/// The text of a file that only its owner can read, without the white space around it.
pub(super) fn read_secret(file: &Path) -> Result<Zeroizing<String>> {
    let bytes = daemon::files::read_owners(file, MAX_PASSWORD_FILE);
    let bytes = Zeroizing::new(bytes.map_err(|problem| problem.of(file))?);
    let text = config::document::text_of(&bytes, file)?;
    Ok(text.trim_start_matches('\u{feff}').trim().to_owned().into())
}

fn read_password(file: &Path) -> Result<Digest> {
    let password = read_secret(file)?;
    ensure!(
        password.chars().count() >= MIN_PASSWORD_CHARS && !password.contains('\n'),
        "{}: the password must be one line of at least {MIN_PASSWORD_CHARS} characters: \
         generate one with `openssl rand -hex 24`",
        file.display()
    );
    Ok(digest(&SHA256, password.as_bytes()))
}

fn basic_credentials(header: &str) -> Option<Zeroizing<Vec<u8>>> {
    let (scheme, encoded) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("basic").then_some(())?;
    Some(STANDARD.decode(encoded.trim()).ok()?.into())
}
