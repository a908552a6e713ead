//! The one account that all routers use at a CA.

use instant_acme::{Account, NewAccount};
use registry::acme::{self, Change, Ledger, LedgerError, Order, REGISTRATION, Records};
use rustls::pki_types::PrivatePkcs8KeyDer;

use super::client::Client;
use super::context::Context;
use super::error::AcmeError;
use super::files::{self, CaConfig};

/// The account in the store, or a new one. `None` while another job registers it.
pub(super) async fn open(
    context: &Context,
    ca: CaConfig<'_>,
    ledger: &Ledger<'_>,
    client: &Client,
) -> Result<Option<Account>, AcmeError> {
    let read = ledger.read(REGISTRATION, &[]).await?;
    match &read.account {
        Some(stored) => restore(context, ca, ledger, client, &read, stored)
            .await
            .map(Some),
        None if read.is_account_frozen() => {
            Err(LedgerError::Frozen("the ACME account".to_owned()).into())
        }
        None => {
            // External account keys often work only once, so a race must not register twice.
            let order = Order {
                tenant: REGISTRATION.to_owned(),
                renewal: false,
                challenge: None,
            };
            let Some(lock) = ledger.lock(&read, REGISTRATION, &order, &[]).await? else {
                return Ok(None);
            };
            let registered = register(context, ca, ledger, client, &read);
            let registered = ledger.holding(&lock, registered).await;
            ledger.unlock(lock).await;
            registered
        }
    }
}

/// Deletes an account that the CA no longer accepts, so that the next order registers a new one.
pub(super) async fn forget(ledger: &Ledger<'_>, account: &Account) -> Result<(), LedgerError> {
    let read = ledger.read(REGISTRATION, &[]).await?;
    if read
        .account
        .as_ref()
        .is_some_and(|it| it.url == account.id())
    {
        ledger.write(&read, &[Change::Account(None)]).await?;
    }
    Ok(())
}

async fn register(
    context: &Context,
    ca: CaConfig<'_>,
    ledger: &Ledger<'_>,
    client: &Client,
    read: &Records,
) -> Result<Option<Account>, AcmeError> {
    let config = &context.config;
    let external = files::external_key(ca).map_err(AcmeError::other)?;
    let contact = contact(config.email.as_deref());
    let request = NewAccount {
        contact: &Vec::from_iter(contact.as_deref()),
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let (account, credentials) = Account::builder_with_http(Box::new(client.clone()))
        .create(&request, ca.directory.to_owned(), external.as_ref())
        .await
        .map_err(|error| {
            AcmeError::Other(format!(
                "cannot register an account: {}",
                AcmeError::from(error)
            ))
        })?;
    let key = credentials.private_key().secret_pkcs8_der();
    let stored = acme::Account {
        url: account.id().to_owned(),
        key: context.keys.seal(REGISTRATION, key)?,
        email: config.email.clone(),
    };
    let is_stored = ledger.write(read, &[Change::Account(Some(stored))]).await?;
    tracing::info!(account = account.id(), "ACME account registered");
    Ok(is_stored.then_some(account))
}

/// Also brings the record up to date with `acme.email` and `acme.encryption_key`.
async fn restore(
    context: &Context,
    ca: CaConfig<'_>,
    ledger: &Ledger<'_>,
    client: &Client,
    read: &Records,
    stored: &acme::Account,
) -> Result<Account, AcmeError> {
    let (config, keys) = (&context.config, &context.keys);
    let key = keys.open(REGISTRATION, &stored.key)?;
    let der = PrivatePkcs8KeyDer::from(&key[..]);
    let account = Account::builder_with_http(Box::new(client.clone()))
        .from_parts(stored.url.clone(), der, ca.directory.to_owned())
        .await?;
    let mut current = stored.clone();
    if !keys.is_current(REGISTRATION, &stored.key) {
        current.key = keys.seal(REGISTRATION, &key)?;
    }
    if stored.email != config.email {
        let contact = contact(config.email.as_deref());
        match account
            .update_contacts(&Vec::from_iter(contact.as_deref()))
            .await
        {
            Ok(()) => current.email.clone_from(&config.email),
            Err(error) => {
                let error = AcmeError::from(error).line();
                tracing::warn!(error, "cannot update the ACME account's email address");
            }
        }
    }
    if current != *stored && !read.is_account_frozen() {
        ledger
            .write(read, &[Change::Account(Some(current))])
            .await?;
    }
    Ok(account)
}

fn contact(email: Option<&str>) -> Option<String> {
    email.map(|email| format!("mailto:{email}"))
}
