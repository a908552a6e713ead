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
            ApiToken::Revoke { name, yes } => {
                prompt::confirm(
                    yes,
                    &format!("Whatever uses the API token {name} will lose access."),
                    "yes",
                )?;
                self.api.send::<()>(
                    Method::DELETE,
                    &["accounts", &self.name, "tokens", &name],
                    &(),
                )?;
                progress(&format!("The API token {name} is revoked."));
                Ok(())
            }
        }
    }
}

fn row(token: &tenant_api::ApiToken) -> [String; 6] {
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
    ]
}
