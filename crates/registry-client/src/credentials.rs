//! What a client brings along: whom it trusts, and what proves who it is.
//!
//! Named by its files, it is read for every connection, so that a certificate or token that is
//! replaced takes effect by itself. Whoever watches the files reads them once, and a file that is
//! spoiled later on harms nobody.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::digest;
use certificates::pem::{
    NoSystemAuthorities, authorities, parse_chain, parse_key, read_chain, read_key,
    system_authorities,
};
use certificates::trust::verifier;
use config::secret;
use daemon::files::read_owners;
use http::HeaderValue;
use rustls::ClientConfig;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;

use super::ClientError;
use crate::token::BearerToken;

/// Bytes of a token file at most; the longest token has 100.
const MAX_TOKEN: u64 = 4096;

/// What a client brings along.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// PEM file of the authorities that sign the registries' certificates; the system's when
    /// absent.
    pub ca: Option<PathBuf>,
    /// What proves who calls; nothing is enough for a few calls.
    pub proof: Proof,
}

/// What proves who calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// A client certificate.
    Certificate {
        /// PEM file of the chain.
        certificate: PathBuf,
        /// PEM file of the private key.
        key: PathBuf,
    },
    /// A file that holds a bearer token.
    Token(PathBuf),
    /// Nothing.
    None,
}

impl From<config::registrar::Credentials> for Proof {
    fn from(credentials: config::registrar::Credentials) -> Self {
        use config::registrar::Credentials;
        match credentials {
            Credentials::Certificate { certificate, key } => Self::Certificate { certificate, key },
            Credentials::Token(file) => Self::Token(file),
        }
    }
}

/// What the files hold.
#[derive(Clone)]
pub struct LoadedCredentials {
    pub(super) tls: Arc<ClientConfig>,
    /// The value of the Authorization field.
    pub(super) bearer: Option<HeaderValue>,
    /// Of what was read; authorities of the system are not part of it.
    content: [u8; digest::SHA256_OUTPUT_LEN],
}

/// Where a client has its credentials from.
#[derive(Clone, Debug)]
pub enum Source {
    /// Files that are read for each connection.
    Files(Credentials),
    /// What was read before.
    Loaded(LoadedCredentials),
}

impl Credentials {
    /// Reads the files. Blocks for as long as their file system does.
    ///
    /// # Errors
    /// If a file cannot be read, makes no sense, or holds a secret that others can read.
    pub fn load(&self) -> Result<LoadedCredentials, ClientError> {
        let mut content = digest::Context::new(&digest::SHA256);
        let mut took = |bytes: &[u8]| {
            content.update(&(bytes.len() as u64).to_be_bytes());
            content.update(bytes);
        };
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let servers: Arc<dyn ServerCertVerifier> = match &self.ca {
            Some(file) => {
                let pem = read_chain(file).map_err(|problem| wrong(file, problem))?;
                took(&pem);
                let authorities = authorities(&pem).map_err(|problem| wrong(file, problem))?;
                verifier(&authorities, &provider).map_err(|reason| wrong(file, reason))?
            }
            None => {
                let roots = Arc::new(system_authorities()?);
                WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
                    .build()
                    .map_err(|error| NoSystemAuthorities(error.to_string()))?
            }
        };
        let trusting = builder(provider, servers);
        let (tls, bearer) = match &self.proof {
            Proof::Certificate { certificate, key } => {
                (with_certificate(trusting, certificate, key, took)?, None)
            }
            Proof::Token(file) => {
                let bearer = bearer(file)?;
                took(bearer.as_bytes());
                (anonymous(trusting), Some(bearer))
            }
            Proof::None => (anonymous(trusting), None),
        };
        let digest = content.finish();
        let content = digest.as_ref();
        Ok(LoadedCredentials {
            tls: Arc::new(tls),
            bearer,
            content: content.try_into().expect("SHA-256 has 32 bytes"),
        })
    }
}

impl Source {
    /// What a connection is made with. Blocks for as long as the files' file system does.
    pub(super) fn load(self) -> Result<LoadedCredentials, ClientError> {
        match self {
            Self::Files(credentials) => credentials.load(),
            Self::Loaded(loaded) => Ok(loaded),
        }
    }
}

impl From<Credentials> for Source {
    fn from(credentials: Credentials) -> Self {
        Self::Files(credentials)
    }
}

impl From<LoadedCredentials> for Source {
    fn from(loaded: LoadedCredentials) -> Self {
        Self::Loaded(loaded)
    }
}

/// The same if the same was read.
impl PartialEq for LoadedCredentials {
    fn eq(&self, other: &Self) -> bool {
        self.content == other.content
    }
}

impl Eq for LoadedCredentials {}

/// Shows nothing of them.
impl fmt::Debug for LoadedCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadedCredentials").finish_non_exhaustive()
    }
}

type Builder = rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>;

fn builder(provider: Arc<CryptoProvider>, servers: Arc<dyn ServerCertVerifier>) -> Builder {
    ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the default provider has cipher suites for TLS 1.2 and 1.3")
        // rustls calls every verifier so that is not its own; ours only adds pins.
        .dangerous()
        .with_custom_certificate_verifier(servers)
}

fn anonymous(trusting: Builder) -> ClientConfig {
    http1(trusting.with_no_client_auth())
}

fn with_certificate(
    trusting: Builder,
    chain_file: &Path,
    key_file: &Path,
    mut took: impl FnMut(&[u8]),
) -> Result<ClientConfig, ClientError> {
    let pem = read_chain(chain_file).map_err(|problem| wrong(chain_file, problem))?;
    took(&pem);
    let chain = parse_chain(&pem).map_err(|problem| wrong(chain_file, problem))?;
    let pem = read_key(key_file).map_err(|problem| wrong(key_file, problem))?;
    took(&pem);
    let key = parse_key(&pem).map_err(|problem| wrong(key_file, problem))?;
    let config = trusting
        .with_client_auth_cert(chain, key)
        .map_err(|error| {
            let chain = chain_file.display();
            wrong(
                key_file,
                format!("does not match the certificate {chain}: {error}"),
            )
        })?;
    Ok(http1(config))
}

fn http1(mut config: ClientConfig) -> ClientConfig {
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config
}

/// The Authorization field of the token in a file that is for its owner alone.
fn bearer(file: &Path) -> Result<HeaderValue, ClientError> {
    let text = read_owners(file, MAX_TOKEN).map_err(|problem| wrong(file, problem))?;
    let text = config::document::decode_lossy(&text);
    let token = text.trim();
    BearerToken::parse(token).map_err(|error| wrong(file, error))?;
    let mut value = HeaderValue::try_from(format!("Bearer {token}"))
        .expect("letters, digits and underscores can stand in a field");
    // Keeps it out of debug output.
    value.set_sensitive(true);
    Ok(value)
}

fn wrong(file: &Path, reason: impl ToString) -> ClientError {
    // On a command line nobody has looked at it yet.
    let reason = match secret::check_path(&file.to_string_lossy()) {
        Ok(()) => reason.to_string(),
        Err(reason) => reason.to_string(),
    };
    ClientError::File {
        file: secret::shown(file).into(),
        reason,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::scripted::token;

    fn file(folder: &Path, text: &str, mode: u32) -> PathBuf {
        let file = folder.join("token");
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        file
    }

    #[test]
    fn a_token_is_read_without_the_end_of_its_line_and_never_shown() {
        let folder = tempfile::tempdir().unwrap();
        let token = token(1);
        for text in [
            format!("{token}\n"),
            format!("\u{feff}{token}\r\n"),
            token.clone(),
        ] {
            let value = bearer(&file(folder.path(), &text, 0o600)).unwrap();
            assert_eq!(value, format!("Bearer {token}"));
            assert_eq!(format!("{value:?}"), "Sensitive");
        }
        let utf16 = format!("\u{feff}{token}\r\n");
        let utf16 = Vec::from_iter(utf16.encode_utf16().flat_map(u16::to_le_bytes));
        let saved = file(folder.path(), "", 0o600);
        fs::write(&saved, utf16).unwrap();
        assert_eq!(bearer(&saved).unwrap(), format!("Bearer {token}"));
        let old = token.replace("gatehouse_", "ghr_");
        let value = bearer(&file(folder.path(), &old, 0o600)).unwrap();
        assert_eq!(value, format!("Bearer {old}"));
    }

    #[test]
    fn a_secret_in_place_of_its_path_is_not_repeated() {
        let folder = tempfile::tempdir().unwrap();
        let pair = certificates::pki::Authority::new("one").server("a.example.org");
        let chain = folder.path().join("chain");
        fs::write(&chain, &pair.chain).unwrap();
        let proofs = [
            (Proof::Token(token(1).into()), token(1)),
            (
                Proof::Certificate {
                    certificate: chain.clone(),
                    key: pair.key.clone().into(),
                },
                pair.key.lines().nth(1).unwrap().to_owned(),
            ),
        ];
        for (proof, secret) in proofs {
            let credentials = Credentials {
                ca: Some(chain.clone()),
                proof,
            };
            let error = credentials.load().err().unwrap().to_string();
            assert!(error.contains("expected a file path"), "{error}");
            assert!(!error.contains(&secret), "{error}");
        }
    }

    #[test]
    fn a_token_that_others_can_read_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        for mode in [0o640, 0o604, 0o660, 0o620] {
            let error = bearer(&file(folder.path(), &token(1), mode)).unwrap_err();
            let error = error.to_string();
            assert!(error.contains(&format!("mode {mode:04o}")), "{error}");
        }
    }

    #[test]
    fn what_is_no_token_is_refused_without_being_shown() {
        let folder = tempfile::tempdir().unwrap();
        for text in ["", "\n", "ghr_1_2", &format!("{0}\n{0}", token(1))] {
            let error = bearer(&file(folder.path(), text, 0o600)).unwrap_err();
            let error = error.to_string();
            assert!(error.contains("not a token of this registry: "), "{error}");
            assert!(!error.contains(&token(1)[27..]), "{error}");
        }
        let error = bearer(folder.path()).unwrap_err().to_string();
        assert!(error.ends_with("is not a regular file"), "{error}");
    }
}
