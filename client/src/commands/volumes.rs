//! `volume`.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tenant_api::{Update, Volumes};

use super::Account;
use crate::cli::{Target, Volume};
use crate::output::{self, or_dash, table};
use crate::prompt;

impl Account {
    pub(super) fn volume(&self, command: Volume) -> Result<()> {
        match command {
            Volume::List { cluster, claim } => self.list_volumes(&cluster, claim.as_deref()),
            Volume::Backup { target } => self.request(&target, [("back_up_volumes", json!(true))]),
            Volume::Restore {
                target,
                claims,
                at,
                name,
                yes,
            } => {
                ensure!(
                    name.is_none() || claims.len() == 1,
                    "--as takes one claim: restore each in its own command"
                );
                let warning = format!(
                    "This replaces the data of {}, and restarts the pods that use it.",
                    claims.join(", ")
                );
                prompt::confirm(yes || name.is_some(), &warning, "yes")?;
                let claims = claims
                    .iter()
                    .map(|it| json!({"claim": it, "as": name}))
                    .collect();
                let time = at.map(|it| ("backup", json!(it)));
                self.request(
                    &target,
                    [("restore_volumes", claims)].into_iter().chain(time),
                )
            }
        }
    }

    fn request(
        &self,
        target: &Target,
        parameters: impl IntoIterator<Item = (&'static str, Value)>,
    ) -> Result<()> {
        let parameters = parameters
            .into_iter()
            .map(|(name, it)| (name.to_owned(), it))
            .collect();
        self.update(
            target,
            &Update {
                parameters,
                ..Update::default()
            },
        )
    }

    fn list_volumes(&self, cluster: &str, claim: Option<&str>) -> Result<()> {
        let Volumes { volumes } = self.get(&[cluster, "volumes"])?;
        if let Some(claim) = claim {
            let volume = volumes.iter().find(|it| it.claim == claim);
            let volume = volume.with_context(|| format!("{claim} has no volume and no restore point: see `gatehouse volume list {cluster}`"))?;
            let rows = volume.restore_points.iter().map(|it| {
                [
                    it.time.clone(),
                    format!("{} MiB", it.bytes.div_ceil(1 << 20)),
                ]
            });
            return output::result(self.json, volume, |_| table(["TIME", "SIZE"], rows));
        }
        let rows = volumes.iter().map(|it| {
            let newest = it.restore_points.first().map(|it| &it.time);
            [
                it.claim.clone(),
                or_dash(it.node.as_ref()),
                it.restore_points.len().to_string(),
                or_dash(newest),
            ]
        });
        output::result(self.json, &volumes, |_| {
            table(["CLAIM", "NODE", "RESTORE POINTS", "NEWEST"], rows)
        })
    }
}
