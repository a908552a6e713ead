//! Moves one claim's volume, or converts it to a plain image.

use super::claims::available;
use super::recovery::view;
use crate::host::environment::{Environment, Proposal};
use crate::host::site::Site;
use crate::model::error::Error;
use crate::planning::survey::Wanted;
use crate::volumes::model::placement::{self, Origin, Placer, Transfer};
use crate::volumes::phases::{transfer, unsuited};

/// Where a volume goes.
#[derive(Clone, Copy, Debug)]
pub enum VolumeTarget<'a> {
    /// To this worker.
    Worker(&'a str),
    /// To the other worker that suits it best.
    Elsewhere,
    /// From a Btrfs container or a static directory into a plain image, on its own worker.
    Converted,
}

/// Moves a claim's volume together with the others that its pods use, and restarts those pods. Does nothing if it is there already.
///
/// # Errors
/// [`Error::Invalid`], with a message for the tenant, if the cluster lacks the claim or the target cannot take it. After any failure,
/// the pods start again where they were.
pub fn move_volume(
    wanted: &Wanted,
    claim: &str,
    target: VolumeTarget<'_>,
    environment: &Environment<'_>,
) -> Result<(), Error> {
    let mut site = Site::connect_skipping_workers(&wanted.spec, Some(&wanted.bundle), environment)?;
    site.lock_skipping_workers("volume move", false)?;
    let found = wanted.look(&site)?;
    let view = view(wanted.view(&found), &site)?;
    let (volume, placer) = (available(&site, &view, claim)?, Placer::new(&view));
    let (node, companions) = (&volume.node, placer.companions(claim));
    let mut volumes = Vec::from_iter(
        placement::volumes(&view)
            .filter(|it| it.node == *node && (*it == volume || companions.contains(&it.claim()))),
    );
    let mut placer = match target {
        VolumeTarget::Worker(worker) if worker == node => {
            volumes.clear();
            placer
        }
        VolumeTarget::Worker(worker) if view.workers().all(|it| it.host.name != worker) => {
            let worker = config::error::quoted(worker);
            return Err(Error::Invalid(format!(
                "{worker} is not a worker that responds: choose another"
            )));
        }
        VolumeTarget::Worker(worker) => placer.only(worker),
        VolumeTarget::Elsewhere => placer.without(node),
        VolumeTarget::Converted => {
            let inventory = site.inventory(node)?;
            volumes.retain(|it| !it.has_snapshots() || inventory.is_in_container(&it.location));
            placer.only(node)
        }
    };
    if volumes.is_empty() {
        environment.notice(&format!("{claim} needs no change"));
    }
    let placement = placer.place(
        volumes
            .iter()
            .map(|it| Transfer::new(it, Origin::Worker))
            .collect(),
    );
    placement.ensure_fits()?;
    for pod in &placement.unsuited {
        environment.notice(&format!("warning: {}", unsuited(pod)));
    }
    for group in &placement.groups {
        let claims = &Vec::from_iter(group.iter().map(|it| it.volume.claim())).join(", ");
        let is_live = group.iter().all(|it| it.volume.has_snapshots());
        environment.propose(&Proposal::MoveVolumes {
            claims,
            to: &group[0].to,
            is_live,
        })?;
        transfer::move_group(&site, node, group, false)?;
    }
    Ok(())
}
