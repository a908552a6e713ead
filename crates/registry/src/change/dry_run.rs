//! Judges an announcement by every rule that applies to a real one, and writes nothing.

use registry_client::types::Announced;

use super::announce::Announce;
use super::part::in_parts;
use super::quota::{PendingBatch, make_room};
use super::{Decision, FileNames, refuse_wide, transact};
use crate::claims::Claim;
use crate::problem::Problem;
use crate::shared::RouteRegistry;

/// The response that the announcement would get now.
///
/// # Errors
/// As [`announce`](super::announce()).
pub async fn dry_run(
    registry: &RouteRegistry,
    files: &dyn FileNames,
    request: &Announce,
) -> Result<Announced, Problem> {
    let whose = request.whose();
    // It reads as much of the store as a change does, so it takes the tenant's turn like one.
    let _turn = registry.locks.take(whose.tenant).await?;
    for (host, source) in &request.routes {
        let claim = Claim {
            tenant: whose.tenant,
            host,
            shared: source.shared,
            endpoints: &source.endpoints,
        };
        refuse_wide(&registry.view(), claim, false)?;
    }
    let routes: Vec<_> = request.routes.iter().map(|(host, it)| (host, it)).collect();
    let source = (whose.tenant, whose.instance);
    make_room(
        registry,
        request.quota,
        source,
        &routes,
        &PendingBatch::default(),
    )?;
    for part in in_parts(whose, &request.routes) {
        transact(registry, part.basis(), |listing| {
            part.claim(whose, files, listing, None)
                .map(Decision::Nothing)
        })
        .await?;
    }
    Ok(Announced {
        revision: registry.view().revision().0,
        ttl: request.ttl,
        renewed: false,
    })
}
