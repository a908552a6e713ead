//! `offboard`.

use anyhow::Result;
use reqwest::Method;
use tenant_api::{ApiTokens, Clusters, Credentials, State, Summary};

use super::Account;
use crate::output::{one_line, progress};
use crate::prompt;

impl Account {
    pub(super) fn offboard(&self, person: &str, yes: bool) -> Result<()> {
        let ApiTokens { mut tokens } = self.api.get(&["accounts", &self.name, "tokens"])?;
        tokens.retain(|it| it.created_by.eq_ignore_ascii_case(person));
        let (credentials, unread) = self.credentials_of(person)?;
        let mut lost = Vec::from_iter(tokens.iter().map(|it| format!("the API token {}", it.name)));
        let of_tokens = tokens.iter().flat_map(|it| it.credentials.clone());
        let names = of_tokens.chain(credentials.iter().map(|it| it.join("/")));
        lost.extend(names.map(|it| format!("the credential {it}")));
        if lost.is_empty() {
            unread?;
            progress(&one_line(&format!(
                "The account has no API token or credential whose creator is {person}."
            )));
            return Ok(());
        }
        let lost = lost.join(", ");
        prompt::confirm(yes, &one_line(&format!("This revokes {lost}.")), "yes")?;
        for token in &tokens {
            let path = ["accounts", &self.name, "tokens", &token.name];
            self.api.send::<()>(Method::DELETE, &path, &())?;
        }
        // A cluster that does not respond must not keep the others' credentials valid.
        let results = Vec::from_iter(credentials.iter().map(|[cluster, name]| {
            self.send::<()>(Method::DELETE, &[cluster, "credentials", name], &())
        }));
        results.into_iter().collect::<Result<()>>()?;
        progress(&one_line(&format!("Revoked {lost}.")));
        unread
    }

    /// The cluster and the name of each credential that a person has created, and the error of a cluster that did not list them.
    fn credentials_of(&self, person: &str) -> Result<(Vec<[String; 2]>, Result<()>)> {
        let Clusters { clusters, .. } = self.get(&[])?;
        let (mut found, mut unread) = (Vec::new(), Ok(()));
        let exists = |it: &&Summary| it.state != State::Deleted && it.state != State::Failed;
        for cluster in clusters.iter().filter(exists) {
            let credentials = match self.get(&[&cluster.name, "credentials"]) {
                Ok(Credentials { credentials }) => credentials,
                Err(error) => {
                    unread = Err(error.context(format!(
                        "the credentials of the cluster {} could not be listed, so run this command again",
                        cluster.name
                    )));
                    continue;
                }
            };
            let own = credentials.into_iter().filter(|it| {
                let creator = it.created_by.as_ref();
                creator.is_some_and(|it| it.eq_ignore_ascii_case(person))
            });
            found.extend(own.map(|it| [cluster.name.clone(), it.name]));
        }
        Ok((found, unread))
    }
}
