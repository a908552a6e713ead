//! `api-token`.

use anyhow::Result;
use reqwest::Method;
use tenant_api::{ApiTokenRequest, ApiTokens, NewApiToken};

use super::Account;
use crate::cli::ApiToken;
use crate::output::{self, one_line, progress, table, word};
use crate::prompt;

impl Account {
    pub(super) fn api_token(&self, command: ApiToken) -> Result<()> {
        match command {
            ApiToken::List => {
                let ApiTokens { tokens } = self.api.get(&["accounts", &self.name, "tokens"])?;
                output::result(self.json, &tokens, |tokens| {
                    table(
                        [
                            "NAME",
                            "ROLE",
                            "CLUSTERS",
                            "EXPIRES",
                            "LAST USED",
                            "CREATED BY",
                            "CREDENTIALS",
                        ],
                        tokens.iter().map(row),
                    )
                })
            }
            ApiToken::Create {
                name,
                role,
                clusters,
                expires,
            } => {
                let request = ApiTokenRequest {
                    role: Some(role),
                    clusters: (!clusters.is_empty()).then_some(clusters),
                    expires,
                };
                let created: NewApiToken = self.api.send(
                    Method::POST,
                    &["accounts", &self.name, "tokens", &name],
                    &request,
                )?;
                output::result(self.json, &created, |it| one_line(&it.token) + "\n")?;
                progress(&format!(
                    "The API token {name} expires at {}, and is not shown again. Log in with it through `gatehouse login {} --token-stdin`.",
                    created.details.expires,
                    self.api.server.authority()
                ));
                Ok(())
            }
            ApiToken::Revoke { name, keep, yes } => self.revoke_api_token(&name, &keep, yes),
        }
    }

    fn revoke_api_token(&self, name: &str, keep: &[String], yes: bool) -> Result<()> {
        let ApiTokens { tokens } = self.api.get(&["accounts", &self.name, "tokens"])?;
        let token = tokens.into_iter().find(|it| it.name == name);
        let mut lost = token.map(|it| it.credentials).unwrap_or_default();
        lost.retain(|it| !keep.contains(it));
        let also = if lost.is_empty() {
            String::new()
        } else {
            format!(
                " These credentials, which it has created, are revoked with it: {}.",
                lost.join(", ")
            )
        };
        let effect = format!("Whatever uses the API token {name} will lose access.{also}");
        prompt::confirm(yes, &one_line(&effect), "yes")?;
        self.api.send_with_query::<()>(
            Method::DELETE,
            &["accounts", &self.name, "tokens", name],
            &[("keep", &keep.join(","))],
            &(),
        )?;
        progress(&one_line(&format!(
            "The API token {name} is revoked.{also}"
        )));
        Ok(())
    }
}

fn row(token: &tenant_api::ApiToken) -> [String; 7] {
    [
        token.name.clone(),
        word(&token.role),
        token
            .clusters
            .as_ref()
            .map_or("all".to_owned(), |it| it.join(",")),
        if token.expired {
            "expired".to_owned()
        } else {
            token.expires.clone()
        },
        token.last_used.as_deref().unwrap_or("never").to_owned(),
        token.created_by.clone(),
        match &token.credentials[..] {
            [] => "-".to_owned(),
            all => all.join(","),
        },
    ]
}
