//! Users of the tenant API, with an account's password or through a real OIDC provider.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::{Broker, Client, PASSWORD, Reply, until};
use crate::servers::glewlwyd::Glewlwyd;

/// The code verifier of every login.
pub const VERIFIER: &str = "a-code-verifier-must-have-at-least-43-characters";

impl Broker {
    /// Restarts it with a provider, at which `ann` is an administrator of `acme`, and `vic` a viewer. `host` is the broker's name
    /// in the users' URLs.
    #[must_use]
    pub fn with_provider(&self, host: &str, recheck_after: &str) -> Glewlwyd {
        let provider = Glewlwyd::start_at(self.address().ip(), None, &self.ca).expect("it starts");
        let oidc = provider
            .register(host, self.directory())
            .expect("it takes a client");
        for (name, group) in [("ann", "acme-admins"), ("vic", "acme-staff")] {
            provider
                .set_user(name, &["everyone", group])
                .expect("it takes a user");
        }
        self.use_oidc(oidc, recheck_after);
        provider
    }

    /// Restarts it with this `oidc` section. The groups `acme-admins` and `acme-staff` have the two roles in `acme`.
    pub fn use_oidc(&self, mut oidc: Value, recheck_after: &str) {
        oidc["recheck_after"] = json!(recheck_after);
        let accounts = json!([
            {"name": "platform", "password_file": "password"},
            {"name": "acme", "password_file": "password", "tenant": "acme", "admins": ["acme-admins"], "viewers": ["acme-staff"]},
        ]);
        self.configure(json!({"oidc": oidc, "accounts": accounts}));
        self.restart();
    }

    /// A client without credentials.
    #[must_use]
    pub fn visitor(&self) -> Client {
        let mut client = self.client();
        "Content-Type: application/json\r\n".clone_into(&mut client.headers);
        client
    }

    /// A client with a session of this account.
    #[must_use]
    pub fn log_in(&self, account: &str) -> Client {
        let login = json!({"account": account, "password": PASSWORD});
        self.with_session(self.visitor().call("POST", "login/password", &login))
    }

    /// A client with a session of this person.
    #[must_use]
    pub fn log_in_at(&self, provider: &Glewlwyd, person: &str) -> Client {
        let login = json!({"code": self.code_for(provider, person), "code_verifier": VERIFIER});
        self.with_session(self.visitor().call("POST", "login/code", &login))
    }

    /// A person's authorization code for [`VERIFIER`].
    #[must_use]
    pub fn code_for(&self, provider: &Glewlwyd, person: &str) -> String {
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, VERIFIER.as_bytes()));
        let request = json!({"code_challenge": challenge, "state": "state"});
        let started = self
            .visitor()
            .call("POST", "login/oidc", &request)
            .expect(200);
        let query = provider
            .authorize(person, started["url"].as_str().expect("it has a URL"))
            .expect("the person may log in");
        let code = query.split('&').find_map(|it| it.strip_prefix("code="));
        code.unwrap_or_else(|| panic!("{query}")).to_owned()
    }

    #[track_caller]
    fn with_session(&self, login: Reply) -> Client {
        self.with_token(login.expect(200)["token"].as_str().expect("it has a token"))
    }

    /// A client with a new API token of the account `acme`, which `admin` asks for with this request.
    #[must_use]
    #[track_caller]
    pub fn with_api_token(&self, admin: &Client, name: &str, request: &Value) -> Client {
        self.with_session(admin.call("POST", &format!("accounts/acme/tokens/{name}"), request))
    }

    /// A client with this bearer token.
    #[must_use]
    pub fn with_token(&self, token: &str) -> Client {
        let mut client = self.visitor();
        client.headers += &format!("Authorization: Bearer {token}\r\n");
        client
    }
}

impl Client {
    /// Sends a request for `/v1/PATH` until a response arrives. A null body is omitted.
    pub fn call(&self, method: &str, path: &str, body: &Value) -> Reply {
        self.send(method, &format!("/v1/{path}"), body)
    }

    /// Polls `/v1/PATH` until the cluster has this state, and returns it.
    #[track_caller]
    pub fn reaches(&self, path: &str, state: &str) -> Value {
        until(&format!("{path} is {state}"), || {
            Some(self.call("GET", path, &Value::Null).body).filter(|it| it["state"] == state)
        })
    }
}
