//! Glewlwyd, Debian's OpenID Connect provider, with one client and one user.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use crate::ca::{Ca, KeyKind};
use crate::cluster::{parts, wait};
use crate::folder::Folder;
use crate::hosts::namespace::{Host, Namespace};
use crate::process::Process;
use crate::tool::Tool;

/// The client's ID.
pub const CLIENT: &str = "kubernetes";
/// The user's `email` claim. Its `groups` are `developers` and `system:masters`.
pub const EMAIL: &str = "developer@example.org";

/// A running provider.
#[derive(Debug)]
pub struct Glewlwyd {
    _process: Process,
    url: String,
    namespace: Namespace,
    directory: Folder,
}

impl Glewlwyd {
    /// # Errors
    /// If it does not start, or rejects its settings.
    pub fn start(host: &Host, ca: &Ca) -> Result<Self> {
        let (usr, directory) = (
            parts::downloaded("glewlwyd")?.join("usr"),
            Folder::new("glewlwyd")?,
        );
        let (home, url) = (directory.path(), format!("https://{}:4593", host.v4));
        fs::write(home.join("ca.pem"), ca.pem())?;
        ca.issue(&[&host.v4.to_string()], KeyKind::Ecdsa)?
            .write(home, "tls")?;
        let schema =
            fs::read_to_string(usr.join("share/dbconfig-common/data/glewlwyd/install/sqlite3"))?;
        let schema = schema.replace(
            r#"{"picture":"#,
            r#"{"groups":{"multiple":true,"read":true,"write":true},"picture":"#,
        );
        Tool::new("sqlite3")
            .args(["db"])
            .folder(home)
            .input(format!("BEGIN;\n{schema}\nCOMMIT;"))
            .succeed()?;
        let modules = usr.join("lib/glewlwyd").display().to_string();
        let config = format!(
            r#"external_url="{url}"
            api_prefix="api" login_url="login.html" log_mode="console" log_level="INFO"
            user_module_path="{modules}/user" client_module_path="{modules}/client"
            user_auth_scheme_module_path="{modules}/scheme" plugin_module_path="{modules}/plugin"
            use_secure_connection=true secure_connection_key_file="tls.key" secure_connection_pem_file="tls.crt"
            database={{type="sqlite3" path="db"}}"#
        );
        fs::write(home.join("config"), config)?;
        let mut command = Command::new(usr.join("bin/glewlwyd"));
        command.arg("--config-file=config").current_dir(home);
        let process = Process::start("glewlwyd", command, Some(&host.namespace), home)?;
        let this = Self {
            _process: process,
            url,
            namespace: host.namespace.clone(),
            directory,
        };
        this.configure()?;
        Ok(this)
    }

    /// Its tokens' `iss`.
    #[must_use]
    pub fn issuer(&self) -> String {
        format!("{}/api/oidc", self.url)
    }

    /// Logs the user in by password, and returns the ID token.
    ///
    /// # Errors
    /// If the login fails.
    pub fn log_in(&self) -> Result<String> {
        let form = "grant_type=password&username=developer&password=test-password&scope=openid";
        let response: Value = serde_json::from_str(&self.curl(
            "oidc/token",
            &["--user", &format!("{CLIENT}:test-secret"), "--data", form],
        )?)?;
        Ok(response["id_token"]
            .as_str()
            .context("no ID token")?
            .to_owned())
    }

    fn configure(&self) -> Result<()> {
        let post = |path, body: Value| self.curl(path, &["--json", &body.to_string()]);
        // The account that the package's schema creates.
        wait::until_ok("Glewlwyd", || {
            post(
                "auth/",
                json!({"username": "admin", "password": "password"}),
            )
        })?;
        let key = rcgen::KeyPair::generate()?;
        let parameters = json!({
            "iss": self.issuer(), "jwt-type": "ecdsa", "jwt-key-size": "256", "key": key.serialize_pem(), "cert": key.public_key_pem(), "jwks-show": true,
            "access-token-duration": 3600, "refresh-token-duration": 3600, "code-duration": 600,
            "allow-non-oidc": true, "auth-type-code-enabled": true, "auth-type-password-enabled": true, "email-claim": "mandatory",
            "claims": [{"name": "groups", "user-property": "groups", "type": "string", "mandatory": true}],
        });
        post(
            "mod/plugin/",
            json!({"module": "oidc", "name": "oidc", "parameters": parameters}),
        )?;
        post(
            "client/",
            json!({"client_id": CLIENT, "confidential": true, "password": "test-secret", "authorization_type": ["password"], "token_endpoint_auth_method": ["client_secret_basic"], "scope": []}),
        )?;
        post("user/", json!({"username": "developer", "password": "test-password", "email": EMAIL, "scope": ["openid"], "groups": ["developers", "system:masters"]})).map(drop)
    }

    fn curl(&self, path: &str, arguments: &[&str]) -> Result<String> {
        Tool::new("curl")
            .args([
                "-sS",
                "--fail-with-body",
                "--noproxy",
                "*",
                "--cacert",
                "ca.pem",
                "-b",
                "cookies",
                "-c",
                "cookies",
                &format!("{}/api/{path}", self.url),
            ])
            .args(arguments)
            .folder(self.directory.path())
            .namespace(Some(&self.namespace))
            .succeed()
    }
}
