//! The DNS-01 hook. Its arguments are those of lego's `exec` provider.

use config::router::is_in_zone;
use daemon::script;

use super::context::Context;
use super::error::AcmeError;

/// The name of the TXT record for a name or wildcard, or its alias.
pub(super) fn record_name(name: &str, alias: Option<&str>) -> String {
    let own = || format!("_acme-challenge.{}.", name.trim_start_matches("*."));
    alias.map_or_else(own, str::to_owned)
}

/// Whether the routers' own name servers have this record, which they take from the store.
pub(super) fn is_served(context: &Context, record: &str) -> bool {
    let served = context.control.started().dns.as_ref();
    served.is_some_and(|it| is_in_zone(record, &it.zone))
}

/// Runs the hook with `present` or `cleanup`, unless the record [is served](is_served).
pub(super) async fn run(
    context: &Context,
    action: &str,
    record: &str,
    value: &str,
) -> Result<(), AcmeError> {
    if is_served(context, record) {
        return Ok(());
    }
    let dns = context.config.dns.as_ref();
    let Some((dns, mut command)) = dns.and_then(|it| Some((it, it.command.clone()?))) else {
        return Err(AcmeError::Other(
            "`acme.dns.command` is not configured".to_owned(),
        ));
    };
    command.extend([action.to_owned(), record.to_owned(), value.to_owned()]);
    let problem = match tokio::time::timeout(dns.timeout, script::run(&command)).await {
        Ok(Ok((status, _))) if status.success() => return Ok(()),
        Ok(Ok((status, output))) => match output.trim_end().lines().last() {
            Some(line) => format!("failed with {status}: {line}"),
            None => format!("failed with {status}"),
        },
        Ok(Err(error)) => format!("cannot start: {error}"),
        Err(_) => format!("timed out after {:?} (acme.dns.timeout)", dns.timeout),
    };
    Err(AcmeError::Other(format!(
        "`{}{}{problem}",
        command[0],
        config::phrases::dns_hook(action)
    )))
}
