//! Keycloak, with one realm that is set up for a broker as docs/operator/broker/logins.md says.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use crate::ca::{Ca, KeyKind};
use crate::cluster::{parts, wait};
use crate::folder::{self, Folder};
use crate::process::Process;
use crate::tool::Tool;

/// The password of every user.
pub const PASSWORD: &str = "test-password";
/// The port of its pages.
pub const PORT: u16 = 8543;
const REALM: &str = "staff";
const CLIENT: &str = "gatehouse";
const CLIENT_SECRET: &str = "test-secret";

/// A running server, with its database in memory.
#[derive(Debug)]
pub struct Keycloak {
    process: Process,
    url: String,
    directory: Folder,
}

impl Keycloak {
    /// Starts it with a realm that has Keycloak's default settings.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start(address: IpAddr, ca: &Ca) -> Result<Self> {
        let directory = Folder::new("keycloak")?;
        let home = directory.path();
        let url = format!("https://{address}:{PORT}");
        fs::write(home.join("ca.pem"), ca.pem())?;
        let certificate = ca.issue(&[&address.to_string()], KeyKind::Ecdsa)?;
        certificate.write(home, "tls")?;
        // It writes to its own installation at the first start.
        Tool::new("cp")
            .args(["-r"])
            .args([parts::downloaded("keycloak-26.7.3")?, home.join("server")])
            .succeed()?;
        let mut command = Command::new(home.join("server/bin/kc.sh"));
        command
            .args(["start-dev", "--db=dev-mem"])
            .arg(format!("--hostname={url}"))
            .arg(format!("--http-host={address}"))
            .arg(format!("--https-port={PORT}"))
            .env("KC_HTTPS_CERTIFICATE_FILE", home.join("tls.crt"))
            .env("KC_HTTPS_CERTIFICATE_KEY_FILE", home.join("tls.key"))
            .env("KC_BOOTSTRAP_ADMIN_USERNAME", "admin")
            .env("KC_BOOTSTRAP_ADMIN_PASSWORD", PASSWORD)
            // Otherwise Java leaves files in /tmp.
            .env(
                "JAVA_OPTS_APPEND",
                format!("-XX:-UsePerfData -Djava.io.tmpdir={}", home.display()),
            );
        let process = Process::start("keycloak", command, None, home)?;
        let this = Self {
            process,
            url,
            directory,
        };
        wait::until_ok("Keycloak", || this.admin_token()).with_context(|| this.process.log())?;
        this.admin("POST", "", &json!({"realm": REALM, "enabled": true}))?;
        Ok(this)
    }

    /// Registers a broker, writes its files to `directory`, and returns its `oidc` section.
    ///
    /// # Errors
    /// If Keycloak refuses.
    pub fn register(&self, broker: &str, directory: &Path) -> Result<Value> {
        let client = json!({
            "id": CLIENT, "clientId": CLIENT, "publicClient": false, "secret": CLIENT_SECRET,
            "redirectUris": [format!("https://{broker}/callback")],
        });
        self.admin("POST", &format!("/{REALM}/clients"), &client)?;
        folder::write_secret(&directory.join("oidc.secret"), CLIENT_SECRET)?;
        let ca = self.directory.path().join("ca.pem");
        fs::copy(ca, directory.join("oidc.pem"))?;
        let issuer = format!("{}/realms/{REALM}", self.url);
        Ok(
            json!({"issuer": issuer, "client_id": CLIENT, "client_secret_file": "oidc.secret", "ca": "oidc.pem"}),
        )
    }

    /// Adds the mapper "Group Membership" to the broker's client. Without it, tokens have no groups.
    ///
    /// # Errors
    /// If Keycloak refuses.
    pub fn add_group_mapper(&self) -> Result<()> {
        let mapper = json!({
            "name": "groups", "protocol": "openid-connect", "protocolMapper": "oidc-group-membership-mapper",
            "config": {"claim.name": "groups", "full.path": "true", "id.token.claim": "true"},
        });
        let path = format!("/{REALM}/clients/{CLIENT}/protocol-mappers/models");
        self.admin("POST", &path, &mapper).map(drop)
    }

    /// Lets each refresh token work only once, which is the realm's setting "Revoke Refresh Token".
    ///
    /// # Errors
    /// If Keycloak refuses.
    pub fn rotate_refresh_tokens(&self) -> Result<()> {
        let settings = json!({"revokeRefreshToken": true});
        self.admin("PUT", &format!("/{REALM}"), &settings).map(drop)
    }

    /// Sets the signature algorithm of the broker's ID tokens.
    ///
    /// # Errors
    /// If Keycloak refuses.
    pub fn sign_id_tokens_with(&self, algorithm: &str) -> Result<()> {
        let client = json!({"attributes": {"id.token.signed.response.alg": algorithm}});
        let path = format!("/{REALM}/clients/{CLIENT}");
        self.admin("PUT", &path, &client).map(drop)
    }

    /// Creates `NAME@example.org`, as a member of a new group.
    ///
    /// # Errors
    /// If Keycloak refuses.
    pub fn add_user(&self, name: &str, group: &str) -> Result<()> {
        self.admin("POST", &format!("/{REALM}/groups"), &json!({"name": group}))?;
        let user = json!({
            "username": name, "enabled": true, "groups": [group],
            "email": format!("{name}@example.org"), "emailVerified": true, "firstName": name, "lastName": "Example",
            "credentials": [{"type": "password", "value": PASSWORD}],
        });
        self.admin("POST", &format!("/{REALM}/users"), &user)
            .map(drop)
    }

    /// # Errors
    /// If there is no such user.
    pub fn disable_user(&self, name: &str) -> Result<()> {
        self.admin("PUT", &self.user_path(name)?, &json!({"enabled": false}))
            .map(drop)
    }

    /// The page on which a person who is logged in changes their password. It returns to the broker at this address.
    #[must_use]
    pub fn password_page(&self, broker: &str) -> String {
        format!(
            "{}/realms/{REALM}/protocol/openid-connect/auth?client_id={CLIENT}&response_type=code&scope=openid\
            &redirect_uri=https://{broker}/callback&kc_action=UPDATE_PASSWORD",
            self.url
        )
    }

    /// The numbers of the broker's ordinary sessions, and of its offline sessions.
    ///
    /// # Errors
    /// If Keycloak refuses.
    pub fn count_sessions(&self) -> Result<[u64; 2]> {
        let count = |kind: &str| {
            let path = format!("/{REALM}/clients/{CLIENT}/{kind}-count");
            let found: Value = serde_json::from_str(&self.admin("GET", &path, &json!({}))?)?;
            found["count"].as_u64().context("no count")
        };
        Ok([count("session")?, count("offline-session")?])
    }

    fn user_path(&self, name: &str) -> Result<String> {
        let search = format!("/{REALM}/users?exact=true&username={name}");
        let found: Value = serde_json::from_str(&self.admin("GET", &search, &json!({}))?)?;
        let id = found[0]["id"].as_str().context("no such user")?;
        Ok(format!("/{REALM}/users/{id}"))
    }

    /// Calls the Admin REST API below `/admin/realms`.
    fn admin(&self, method: &str, path: &str, body: &Value) -> Result<String> {
        let token = self.admin_token()?;
        let body = body.to_string();
        let arguments = ["-X", method, "--oauth2-bearer", &token, "--json", &body];
        self.curl(&format!("admin/realms{path}"), &arguments)
    }

    fn admin_token(&self) -> Result<String> {
        let form =
            format!("grant_type=password&client_id=admin-cli&username=admin&password={PASSWORD}");
        let path = "realms/master/protocol/openid-connect/token";
        let response: Value = serde_json::from_str(&self.curl(path, &["--data", &form])?)?;
        let token = response["access_token"].as_str().context("no token")?;
        Ok(token.to_owned())
    }

    fn curl(&self, path: &str, arguments: &[&str]) -> Result<String> {
        Tool::new("curl")
            .args(["-sS", "--fail-with-body", "--noproxy", "*"])
            .args(["--cacert", "ca.pem", &format!("{}/{path}", self.url)])
            .args(arguments)
            .folder(self.directory.path())
            .succeed()
    }
}
