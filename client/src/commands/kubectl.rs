//! Connects kubectl to a cluster: a context, and the credential plugin that it runs.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use kubeconfig::Entry;
use reqwest::Method;
use serde_json::json;
use tenant_api::Token;

use super::Account;
use crate::api::is_transient;
use crate::output::{self, one_line};
use crate::tokens;

const PLUGIN_API: &str = "client.authentication.k8s.io/v1";
/// A token is renewed when less than this is left, and less than half of its lifetime.
const RENEW_SECONDS: u64 = 120;

impl Account {
    pub(super) fn use_cluster(&self, cluster: &str) -> Result<()> {
        let context = self.add_context(cluster)?;
        output::result(self.json, &json!({"context": context}), |_| {
            one_line(&format!("kubectl's context is now {context}.")) + "\n"
        })
    }

    /// Returns the context's name.
    pub(super) fn add_context(&self, cluster: &str) -> Result<String> {
        let token = self.new_token(cluster)?;
        let arguments = [
            "token",
            "--server",
            self.api.server.authority(),
            "--account",
            &self.name,
            "--",
            cluster,
        ];
        let mut entry = Entry {
            name: self.context(cluster),
            cluster: json!({"server": token.server}),
            user_name: self.context(cluster),
            namespace: None,
            user: json!({"exec": {"apiVersion": PLUGIN_API, "command": own_command()?, "args": arguments, "interactiveMode": "Never"}}),
        };
        if let Some(ca) = token.certificate_authority_data {
            entry.cluster["certificate-authority-data"] = ca.into();
        }
        kubeconfig::add_to(&kubeconfig::paths()?, &entry)?;
        Ok(entry.name)
    }

    pub(super) fn remove_context(&self, cluster: &str) -> Result<()> {
        tokens::forget(&self.token_key(cluster))?;
        kubeconfig::remove_from(&kubeconfig::paths()?, &self.context(cluster))
    }

    pub(super) fn print_token(mut self, cluster: &str) -> Result<()> {
        let token = match tokens::find(&self.token_key(cluster)) {
            Some((token, seconds)) if seconds >= RENEW_SECONDS.min(token.expires_in / 2) => token,
            Some((token, _)) => {
                self.api.retry_for = Duration::ZERO;
                match self.new_token(cluster) {
                    Err(error) if is_transient(&error) => token,
                    result => result?,
                }
            }
            None => self.new_token(cluster)?,
        };
        let status = json!({"token": token.token, "expirationTimestamp": token.expires});
        let credential =
            json!({"apiVersion": PLUGIN_API, "kind": "ExecCredential", "status": status});
        output::result(true, &credential, |_| String::new())
    }

    fn new_token(&self, cluster: &str) -> Result<Token> {
        let token: Token = self.send(Method::POST, &[cluster, "token"], &())?;
        // Without the cache, kubectl is only slower.
        let _ = tokens::save(self.token_key(cluster), token.clone());
        Ok(token)
    }

    /// Unique among all brokers and accounts, so that it replaces no other entry.
    fn context(&self, cluster: &str) -> String {
        format!("{cluster}.{}@{}", self.name, self.api.server.authority())
    }

    /// No key starts with another.
    fn token_key(&self, cluster: &str) -> String {
        format!("{}{}/{cluster}\n", self.api.server, self.name)
    }
}

/// The plain name if PATH leads to this binary, since a package manager may move the binary with each upgrade.
fn own_command() -> Result<PathBuf> {
    let (own, name) = (
        std::env::current_exe()?.canonicalize()?,
        format!("gatehouse{}", std::env::consts::EXE_SUFFIX),
    );
    let path = std::env::var_os("PATH").unwrap_or_default();
    let first = std::env::split_paths(&path).find_map(|it| it.join(&name).canonicalize().ok());
    Ok(if first.as_ref() == Some(&own) {
        name.into()
    } else {
        own
    })
}
