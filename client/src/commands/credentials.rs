//! `credential`.

use anyhow::{Context as _, Result, ensure};
use reqwest::Method;
use tenant_api::{CredentialRequest, Credentials, Kubeconfig};

use super::Account;
use crate::cli::{Credential, Download};
use crate::output::{self, or_dash, progress, table};
use crate::{files, prompt};

impl Account {
    pub(super) fn credential(&self, command: Credential) -> Result<()> {
        match command {
            Credential::List { cluster } => {
                let Credentials { credentials } = self.get(&[&cluster, "credentials"])?;
                let rows = credentials.iter().map(|it| {
                    let [namespace, expires, creator] =
                        [&it.namespace, &it.expires, &it.created_by].map(|it| or_dash(it.as_ref()));
                    [
                        it.name.clone(),
                        it.state.clone(),
                        it.role.clone(),
                        namespace,
                        expires,
                        creator,
                        it.downloaded_by.join(", "),
                    ]
                });
                output::result(self.json, &credentials, |_| {
                    table(
                        [
                            "NAME",
                            "STATE",
                            "ROLE",
                            "NAMESPACE",
                            "EXPIRES",
                            "CREATED BY",
                            "ALSO DOWNLOADED BY",
                        ],
                        rows,
                    )
                })
            }
            Credential::Create {
                download,
                role,
                namespace,
                expires,
            } => {
                // A rerun finds the file that it has written.
                if let Some(file) = download.output.as_ref().filter(|it| it.exists()) {
                    let Credentials { credentials } =
                        self.get(&[&download.cluster, "credentials"])?;
                    let is_rerun = credentials.iter().any(|it| it.name == download.name);
                    ensure!(
                        is_rerun,
                        "{} exists: remove it, or choose another file",
                        file.display()
                    );
                }
                let request = CredentialRequest {
                    role,
                    namespace,
                    expires,
                };
                self.deliver(
                    &self.send(
                        Method::PUT,
                        &[&download.cluster, "credentials", &download.name],
                        &request,
                    )?,
                    &download,
                )
            }
            Credential::Get(download) => self.deliver(
                &self.get(&[&download.cluster, "credentials", &download.name])?,
                &download,
            ),
            Credential::Revoke { cluster, name, yes } => {
                prompt::confirm(
                    yes,
                    &format!("Whatever uses the credential {name} will lose access to {cluster}."),
                    "yes",
                )?;
                self.send::<()>(Method::DELETE, &[&cluster, "credentials", &name], &())?;
                progress(&format!("The credential {name} is revoked."));
                Ok(())
            }
        }
    }

    fn deliver(&self, issued: &Kubeconfig, download: &Download) -> Result<()> {
        match &download.output {
            Some(file) => files::create(file, &issued.kubeconfig).context(
                "the credential exists, but is not saved; use `gatehouse credential get`",
            )?,
            None => output::result(self.json, issued, |it| it.kubeconfig.clone())?,
        }
        progress(&format!(
            "The credential {} expires at {}.",
            download.name,
            or_dash(issued.credential.expires.as_ref())
        ));
        Ok(())
    }
}
