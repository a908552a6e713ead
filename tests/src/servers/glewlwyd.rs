//! Glewlwyd, Debian's OpenID Connect provider, with a client and a user for a cluster, and optionally others for a broker.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::ca::{Ca, KeyKind};
use crate::cluster::{parts, wait};
use crate::folder::{self, Folder};
use crate::hosts::namespace::{Host, Namespace};
use crate::process::Process;
use crate::tool::Tool;

/// The client's ID.
pub const CLIENT: &str = "kubernetes";
/// The user's `email` claim. Its `groups` are `developers` and `system:masters`.
pub const EMAIL: &str = "developer@example.org";

/// The password of every user.
pub const PASSWORD: &str = "test-password";
/// The broker's client ID.
const BROKER: &str = "gatehouse";

/// A running provider.
#[derive(Debug)]
pub struct Glewlwyd {
    process: Process,
    url: String,
    namespace: Option<Namespace>,
    directory: Folder,
}

impl Glewlwyd {
    /// # Errors
    /// If it does not start, or rejects its settings.
    pub fn start(host: &Host, ca: &Ca) -> Result<Self> {
        Self::start_at(host.v4, Some(&host.namespace), ca)
    }

    /// # Errors
    /// As [`Self::start`].
    pub fn start_at(address: IpAddr, namespace: Option<&Namespace>, ca: &Ca) -> Result<Self> {
        let (usr, directory) = (
            parts::downloaded("glewlwyd-2")?.join("usr"),
            Folder::new("glewlwyd")?,
        );
        let (home, url) = (directory.path(), format!("https://{address}:4593"));
        fs::write(home.join("ca.pem"), ca.pem())?;
        ca.issue(&[&address.to_string()], KeyKind::Ecdsa)?
            .write(home, "tls")?;
        let schema =
            fs::read_to_string(usr.join("share/dbconfig-common/data/glewlwyd/install/sqlite3"))?;
        let schema = schema.replace(
            r#"{"picture":"#,
            r#"{"groups":{"multiple":true,"read":true,"write":true},"picture":"#,
        );
        // The default of 150,000 makes password hashing most of a test's CPU time.
        let schema = schema.replace(
            r#"{"use-glewlwyd-connection":"#,
            r#"{"pbkdf2-iterations":1000,"use-glewlwyd-connection":"#,
        );
        Tool::new("sqlite3")
            .args(["db"])
            .folder(home)
            .input(format!("BEGIN;\n{schema}\nCOMMIT;"))
            .succeed()?;
        // Its login page. It serves no link that leads out of the directory.
        let copy = r#"mkdir web; cp -rL "$0"/templates/config.json "$0"/webapp/login.* "$0"/webapp/locales "$0"/webapp/js web"#;
        Tool::new("sh")
            .args(["-ec", copy])
            .args([usr.join("share/glewlwyd")])
            .folder(home)
            .succeed()?;
        let modules = usr.join("lib/glewlwyd").display().to_string();
        let web = home.join("web").display().to_string();
        let config = format!(
            r#"external_url="{url}"
            api_prefix="api" login_url="login.html" log_mode="console" log_level="INFO"
            user_module_path="{modules}/user" client_module_path="{modules}/client"
            user_auth_scheme_module_path="{modules}/scheme" plugin_module_path="{modules}/plugin"
            use_secure_connection=true secure_connection_key_file="tls.key" secure_connection_pem_file="tls.crt"
            static_files_path="{web}/" static_files_mime_types=({{extension=".html" mime_type="text/html"}}, {{extension=".json" mime_type="application/json"}})
            database={{type="sqlite3" path="db"}}"#
        );
        fs::write(home.join("config"), config)?;
        let mut command = Command::new(usr.join("bin/glewlwyd"));
        command.arg("--config-file=config").current_dir(home);
        let process = Process::start("glewlwyd", command, namespace, home)?;
        let this = Self {
            process,
            url,
            namespace: namespace.cloned(),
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

    /// Registers a broker, writes its files to `directory`, and returns its `oidc` section.
    ///
    /// # Errors
    /// If the provider refuses.
    pub fn register(&self, broker: &str, directory: &Path) -> Result<Value> {
        let client = json!({
            "client_id": BROKER, "confidential": true, "password": "test-secret", "scope": [],
            "redirect_uri": [format!("https://{broker}/callback")],
            "authorization_type": ["code", "refresh_token"], "token_endpoint_auth_method": ["client_secret_basic"],
        });
        self.curl("client/", &["--json", &client.to_string()])?;
        folder::write_secret(&directory.join("oidc.secret"), "test-secret\n")?;
        fs::copy(
            self.directory.path().join("ca.pem"),
            directory.join("oidc.pem"),
        )?;
        Ok(
            json!({"issuer": self.issuer(), "client_id": BROKER, "client_secret_file": "oidc.secret", "ca": "oidc.pem"}),
        )
    }

    /// Creates or changes `NAME@example.org`, who has consented to the broker.
    ///
    /// # Errors
    /// If the provider refuses.
    pub fn set_user(&self, name: &str, groups: &[&str]) -> Result<()> {
        let user = json!({"username": name, "password": PASSWORD, "email": format!("{name}@example.org"), "scope": ["openid"], "groups": groups}).to_string();
        if self
            .curl(&format!("user/{name}"), &["-X", "PUT", "--json", &user])
            .is_ok()
        {
            return Ok(());
        }
        self.curl("user/", &["--json", &user])?;
        let login = json!({"username": name, "password": PASSWORD}).to_string();
        self.curl_as(
            name,
            &format!("{}/api/auth/", self.url),
            &["--json", &login],
        )?;
        let grant = format!("{}/api/auth/grant/{BROKER}", self.url);
        self.curl_as(
            name,
            &grant,
            &["-X", "PUT", "--json", r#"{"scope": "openid"}"#],
        )
        .map(drop)
    }

    /// # Errors
    /// If there is no such user.
    pub fn remove_user(&self, name: &str) -> Result<()> {
        self.curl(&format!("user/{name}"), &["-X", "DELETE"])
            .map(drop)
    }

    /// Revokes every refresh token, as an administrator does after a theft, and as Dex does with a person's at each login.
    ///
    /// # Errors
    /// If its database cannot be changed.
    pub fn revoke_refresh_tokens(&self) -> Result<()> {
        self.execute("UPDATE gpo_refresh_token SET gpor_enabled = 0")
    }

    /// How many refresh tokens are valid.
    ///
    /// # Errors
    /// If its database cannot be read.
    pub fn count_refresh_tokens(&self) -> Result<usize> {
        let count = self.query("SELECT count(*) FROM gpo_refresh_token WHERE gpor_enabled = 1")?;
        Ok(count.trim().parse()?)
    }

    /// Revokes each refresh token that a code is redeemed for from now on, as if a later login at Dex had overtaken that login.
    ///
    /// # Errors
    /// If its database cannot be changed.
    pub fn revoke_tokens_of_new_logins(&self) -> Result<()> {
        self.execute(
            "CREATE TRIGGER overtaken AFTER UPDATE ON gpo_code BEGIN UPDATE gpo_refresh_token SET gpor_enabled = 0 \
             WHERE gpor_id = (SELECT max(gpor_id) FROM gpo_refresh_token); END",
        )
    }

    /// Stops the process, so that requests hang until [`Self::resume`].
    pub fn pause(&mut self) {
        self.process.signal(Signal::SIGSTOP);
    }

    /// Continues the process after [`Self::pause`].
    pub fn resume(&mut self) {
        self.process.signal(Signal::SIGCONT);
    }

    /// Whether a client has sent something that the paused provider has not read.
    ///
    /// # Errors
    /// If its sockets cannot be listed.
    pub fn has_waiting_client(&self) -> Result<bool> {
        let address = self.url.trim_start_matches("https://");
        let sockets = Tool::new("ss")
            .args(["-Htn", "state", "established", "src", address])
            .namespace(self.namespace.as_ref())
            .succeed()?;
        Ok(sockets.lines().any(|it| !it.starts_with("0 ")))
    }

    /// What it has logged.
    #[must_use]
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Visits an authorization URL as a logged-in user, and returns the query that the provider redirects with.
    ///
    /// # Errors
    /// If it does not redirect.
    pub fn authorize(&self, name: &str, url: &str) -> Result<String> {
        let target = self.curl_as(
            name,
            &format!("{url}&g_continue"),
            &["--write-out", "%{redirect_url}"],
        )?;
        let (_, query) = target
            .split_once("/callback?")
            .with_context(|| format!("{target}\n{}", self.process.log()))?;
        Ok(query.to_owned())
    }

    fn execute(&self, sql: &str) -> Result<()> {
        self.query(sql).map(drop)
    }

    fn query(&self, sql: &str) -> Result<String> {
        Tool::new("sqlite3")
            .args(["-cmd", ".timeout 10000", "db", sql])
            .folder(self.directory.path())
            .succeed()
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
        let key =
            rcgen::KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, rcgen::RsaKeySize::_2048)?;
        let parameters = json!({
            "iss": self.issuer(), "jwt-type": "rsa", "jwt-key-size": "256", "key": key.serialize_pem(), "cert": key.public_key_pem(), "jwks-show": true,
            "access-token-duration": 3600, "refresh-token-duration": 3600, "code-duration": 600,
            "allow-non-oidc": true, "auth-type-code-enabled": true, "auth-type-password-enabled": true, "email-claim": "mandatory",
            "auth-type-refresh-enabled": true, "refresh-token-one-use": "always", "pkce-allowed": true,
            "introspection-revocation-allowed": true, "introspection-revocation-allow-target-client": true,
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
        self.curl_as("admin", &format!("{}/api/{path}", self.url), arguments)
    }

    fn curl_as(&self, user: &str, url: &str, arguments: &[&str]) -> Result<String> {
        Tool::new("curl")
            .args([
                "-sS",
                "--fail-with-body",
                "--noproxy",
                "*",
                "--cacert",
                "ca.pem",
                "-b",
                user,
                "-c",
                user,
                url,
            ])
            .args(arguments)
            .folder(self.directory.path())
            .namespace(self.namespace.as_ref())
            .succeed()
    }
}
