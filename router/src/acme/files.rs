//! The files that `acme:` names.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use certificates::pem::{authorities, read_chain, read_key, system_authorities};
use certificates::trust::verifier;
use config::router::{AcmeConfig, ExternalAccount};
use instant_acme::ExternalAccountKey;
use registry::acme::{Ca, EncryptionKeys};
use rustls::ClientConfig;

use crate::system::state_files::write_private;

/// The settings that each CA has its own of.
#[derive(Clone, Copy)]
pub(super) struct CaConfig<'a> {
    /// What its fields begin with, after `acme.`.
    prefix: &'static str,
    pub(super) directory: &'a str,
    ca: Option<&'a Path>,
    external_account: Option<&'a ExternalAccount>,
}

impl<'a> CaConfig<'a> {
    /// Without `acme.fallback`, always the primary CA's.
    pub(super) fn of(config: &'a AcmeConfig, ca: Ca) -> Self {
        let (prefix, directory, ca, account) = match (ca, &config.fallback) {
            (Ca::Fallback, Some(it)) => ("fallback.", &it.directory, &it.ca, &it.external_account),
            _ => ("", &config.directory, &config.ca, &config.external_account),
        };
        Self {
            prefix,
            directory,
            ca: ca.as_deref(),
            external_account: account.as_ref(),
        }
    }
}

/// TLS towards the CA.
pub(super) fn tls(config: CaConfig<'_>) -> anyhow::Result<ClientConfig> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?;
    let builder = match config.ca {
        None => builder.with_root_certificates(system_authorities().context("acme")?),
        Some(file) => {
            let field = format!("{}ca", config.prefix);
            let bundle = read_chain(file).and_then(|pem| authorities(&pem));
            let bundle = bundle.map_err(|problem| invalid(&field, file, problem))?;
            let verifier = verifier(&bundle, &provider).map_err(|it| invalid(&field, file, it))?;
            builder
                .dangerous()
                .with_custom_certificate_verifier(verifier)
        }
    };
    Ok(builder.with_no_client_auth())
}

pub(super) fn external_key(config: CaConfig<'_>) -> anyhow::Result<Option<ExternalAccountKey>> {
    let Some(account) = config.external_account else {
        return Ok(None);
    };
    let field = &format!("{}external_account.hmac_key", config.prefix);
    let file = &account.hmac_key;
    let text = read_key(file).map_err(|problem| invalid(field, file, problem))?;
    // CAs hand it out in either alphabet, with or without padding.
    let text = String::from_utf8_lossy(&text)
        .replace('+', "-")
        .replace('/', "_");
    match BASE64_URL_SAFE_NO_PAD.decode(text.trim().trim_end_matches('=')) {
        Ok(key) if !key.is_empty() => {
            Ok(Some(ExternalAccountKey::new(account.key_id.clone(), &key)))
        }
        _ => Err(invalid(
            field,
            file,
            "expected the CA's HMAC key in base64url",
        )),
    }
}

/// The keys of `acme.encryption_key`, or else the one in `directory`, which is generated once.
pub(super) fn encryption_keys(
    config: &AcmeConfig,
    directory: &Path,
) -> anyhow::Result<EncryptionKeys> {
    let generated = directory.join("encryption.key");
    if config.encryption_key.is_none() && !generated.exists() {
        write_private(&generated, EncryptionKeys::generate()?.as_bytes())
            .with_context(|| format!("acme: cannot write {}", generated.display()))?;
    }
    read_encryption_keys(config.encryption_key.as_ref().unwrap_or(&generated))
}

pub(super) fn read_encryption_keys(file: &Path) -> anyhow::Result<EncryptionKeys> {
    let text = read_key(file).map_err(|problem| invalid("encryption_key", file, problem))?;
    EncryptionKeys::parse(&text).map_err(|error| invalid("encryption_key", file, error))
}

pub(super) fn invalid(field: &str, file: &Path, problem: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("acme.{field}: {}: {problem}", file.display())
}
