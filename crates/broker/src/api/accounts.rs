//! The API's accounts, and their passwords.

use std::collections::{BTreeMap, BTreeSet};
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

/// The accounts.
#[derive(Clone)]
pub(crate) struct Accounts {
    /// With the digests of their passwords.
    by_name: BTreeMap<String, (Arc<Account>, Option<Digest>)>,
    /// For each account whose entry has neither `tenant` nor `marketplace`: the other tenants of its clusters.
    former_tenants: BTreeMap<String, BTreeSet<String>>,
}

impl Accounts {
    pub(crate) fn load(accounts: &[Account]) -> Result<Self> {
        let mut loaded = BTreeMap::new();
        for account in accounts {
            let file = account.password_file.as_deref();
            let password = file.filter(|_| !account.locked).map(read_password);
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
        Ok(Self {
            by_name: loaded,
            former_tenants: BTreeMap::new(),
        })
    }

    /// Finds the accounts that have ordered for other tenants, and whose entries do not say whether they may.
    pub(crate) fn recognize_marketplaces(&mut self, records: &Records) {
        for cluster in records.clusters().filter(|it| it.tenant != it.account) {
            let entry = self.by_name.get(&cluster.account);
            if entry.is_some_and(|(it, _)| it.tenant.is_none() && it.marketplace.is_none()) {
                let tenants = self.former_tenants.entry(cluster.account.clone());
                tenants.or_default().insert(cluster.tenant.clone());
            }
        }
        for account in self.former_tenants.keys() {
            tracing::warn!(
                account,
                "an account has clusters of other tenants: set its `marketplace`"
            );
        }
    }

    /// Whether an account orders for many tenants. Without a setting, only Cloud Foundry's GUIDs among its tenants show that.
    pub(crate) fn is_marketplace(&self, account: &Account) -> bool {
        let former = self.former_tenants.get(&account.name);
        account.marketplace == Some(true)
            || former.is_some_and(|it| it.iter().any(|it| is_guid(it)))
    }

    /// The tenant of an order with this `organization_guid`. The API requires that field from a customer too, so an account without
    /// a setting keeps the tenants that it has, and never gains one that another account could have as its name.
    pub(crate) fn tenant_of_order(&self, account: &Account, organization: String) -> String {
        let may_choose = match self.former_tenants.get(&account.name) {
            Some(former) => {
                former.contains(&organization)
                    || is_guid(&organization) && self.is_marketplace(account)
            }
            None => self.is_marketplace(account),
        };
        match may_choose {
            true => organization,
            false => account.own_tenant().to_owned(),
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
        let (account, expected) = self.by_name.get(name).ok_or(None)?;
        if expected.is_some_and(|it| verify_slices_are_equal(given.as_ref(), it.as_ref()).is_ok()) {
            return Ok(Arc::clone(account));
        }
        Err(Some(&account.name))
    }

    /// An account that has a password, and the password's digest.
    pub(crate) fn with_password(&self, name: &str) -> Option<(&Arc<Account>, &Digest)> {
        let (account, password) = self.by_name.get(name)?;
        Some((account, password.as_ref()?))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Account>> {
        self.by_name.values().map(|it| &it.0)
    }
}

fn is_guid(text: &str) -> bool {
    let groups = text.split('-').map(str::len);
    groups.eq([8, 4, 4, 4, 12]) && text.bytes().all(|it| it == b'-' || it.is_ascii_hexdigit())
}

/// The text of a file that only its owner can read, without the white space around it.
pub(super) fn read_secret(file: &Path) -> Result<Zeroizing<String>> {
    let bytes = daemon::files::read_owners(file, MAX_PASSWORD_FILE);
    let bytes = Zeroizing::new(bytes.map_err(|problem| problem.of(file))?);
    let text = config::document::text_of(&bytes, file)?;
    Ok(text.trim().to_owned().into())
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
