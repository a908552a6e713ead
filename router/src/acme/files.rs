//! The files that `acme:` names.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use certificates::pem::{authorities, read_chain, read_key, system_authorities};
use certificates::trust::verifier;
use config::router::{AcmeConfig, ExternalAccount};
use instant_acme::ExternalAccountKey;
use registry::acme::EncryptionKeys;
use rustls::ClientConfig;

use crate::tls::write_private;

/// TLS towards the CA.
pub(super) fn tls(config: &AcmeConfig) -> anyhow::Result<ClientConfig> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?;
    let builder = match &config.ca {
        None => builder.with_root_certificates(system_authorities().context("acme")?),
        Some(file) => {
            let bundle = read_chain(file).and_then(|pem| authorities(&pem));
            let bundle = bundle.map_err(|problem| invalid("ca", file, problem))?;
            let verifier = verifier(&bundle, &provider).map_err(|it| invalid("ca", file, it))?;
            builder
                .dangerous()
                .with_custom_certificate_verifier(verifier)
        }
    };
    Ok(builder.with_no_client_auth())
}

pub(super) fn external_key(account: &ExternalAccount) -> anyhow::Result<ExternalAccountKey> {
    let (field, file) = ("external_account.hmac_key", &account.hmac_key);
    let text = read_key(file).map_err(|problem| invalid(field, file, problem))?;
    // CAs hand it out in either alphabet, with or without padding.
    let text = String::from_utf8_lossy(&text)
        .replace('+', "-")
        .replace('/', "_");
    match BASE64_URL_SAFE_NO_PAD.decode(text.trim().trim_end_matches('=')) {
        Ok(key) if !key.is_empty() => Ok(ExternalAccountKey::new(account.key_id.clone(), &key)),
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
