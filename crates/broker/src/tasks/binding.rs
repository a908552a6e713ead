//! One attempt at a bind or an unbind.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use zeroize::Zeroizing;

use super::claim::Claim;
use super::{attempt, cancelled};
use crate::decisions::schedule;
use crate::driver::{Context, NodeFacts};
use crate::model::bounds::{MAX_CLUSTER_CA_BYTES, MAX_TOKEN_BYTES};
use crate::model::clock::{self, Millis};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Binding, Cluster, OperationKind, Phase};
use crate::storage::database::keys;

pub(super) fn run(claim: &Claim<'_>, binding: &Binding) -> Result<(), Failure> {
    let result = attempt(claim.job, || work(claim, binding));
    if result
        .as_ref()
        .is_err_and(|it| it.kind == FailureKind::Cancelled)
    {
        return Err(cancelled());
    }
    claim.write(async |transaction| {
        let key = claim.job.key.clone();
        // An unbind may have replaced the bind, and revokes what it issued.
        let current = transaction.get::<Binding>(&key).await?;
        let Some(mut binding) = current.filter(|it| it.operation.id == binding.operation.id) else {
            return Ok(None);
        };
        match &result {
            Ok(None) => {
                transaction.delete(key);
                return Ok(Some(()));
            }
            Ok(Some((encrypted, expires))) => {
                (binding.encrypted, binding.expires) = (Some(encrypted.clone()), Some(*expires));
                binding.operation.succeed();
            }
            Err(failure) => {
                let retry_in = schedule::retry_in(
                    &binding.operation,
                    failure,
                    &claim.broker.config.operations,
                );
                binding
                    .operation
                    .fail(failure.clone(), retry_in, clock::now());
            }
        }
        transaction.put(key, &binding, None);
        Ok(Some(()))
    })?;
    result.map(drop)
}

/// Returns the encrypted credentials and their expiry; `None` once they are revoked.
fn work(claim: &Claim<'_>, binding: &Binding) -> Result<Option<(String, Millis)>, Failure> {
    let (broker, context) = (claim.broker, Unattended(&claim.job.cancelled));
    let cluster: Option<Cluster> = claim.read(&keys::cluster(&binding.cluster))?;
    let running = cluster.filter(|it| it.phase == Phase::Running);
    let target = running.map(|it| broker.target(&it));
    if binding.operation.kind == OperationKind::Unbind {
        // A token that was never delivered, or has expired, needs no working cluster to be harmless. It is still revoked
        // if possible, since the clock may be wrong.
        let is_harmless = binding.expires.is_none_or(|it| it <= clock::now());
        return match target.map(|it| broker.driver.revoke(&it, &binding.credential, &context)) {
            Some(Err(failure)) if !is_harmless || claim.job.is_cancelled() => Err(failure),
            _ => Ok(None),
        };
    }
    let target =
        target.ok_or_else(|| Failure::new(FailureKind::Invalid, "the cluster is being deleted"))?;
    let credentials =
        broker
            .driver
            .grant(&target, &binding.credential, &binding.access, &context)?;
    // On a single host the tenant runs the API server, and all tenants share the store.
    let router_ca_bytes = broker.driver.router_ca()?.map_or(0, |ca| ca.len());
    let max_kubeconfig_bytes = MAX_TOKEN_BYTES + 2 * MAX_CLUSTER_CA_BYTES.max(router_ca_bytes);
    if credentials.token.len() > MAX_TOKEN_BYTES
        || credentials.kubeconfig.len() > max_kubeconfig_bytes
    {
        return Err(Failure::new(
            FailureKind::Rejected,
            format!(
                "the cluster's API server returned a token or a CA bundle of more than {} KiB: restore its original settings",
                MAX_TOKEN_BYTES / 1024
            ),
        ));
    }
    let text = Zeroizing::new(serde_json::json!(credentials).to_string());
    let encrypted = broker.key.encrypt(text.as_bytes());
    let encrypted = encrypted.map_err(|error| {
        Failure::new(
            FailureKind::Invalid,
            format!("cannot encrypt credentials: {error:#}"),
        )
    })?;
    Ok(Some((encrypted, credentials.expires)))
}

/// The context of a call that may change no host.
struct Unattended<'a>(&'a Arc<AtomicBool>);

impl Context for Unattended<'_> {
    fn progress(&self, _: &str) {}

    fn approve(&self, _: bool) -> bool {
        false
    }

    fn confirm_removal(&self, node: &str, _: &NodeFacts) -> Result<(), Failure> {
        Err(Failure::new(
            FailureKind::Invalid,
            format!("a binding cannot remove {node}"),
        ))
    }

    fn resize(&self, node: &str) -> Result<(), Failure> {
        Err(Failure::new(
            FailureKind::Invalid,
            format!("a binding cannot resize {node}"),
        ))
    }

    fn cancelled(&self) -> &Arc<AtomicBool> {
        self.0
    }
}
