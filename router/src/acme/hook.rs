//! The DNS-01 hook. Its arguments are those of lego's `exec` provider.

use config::router::AcmeDns;
use daemon::script;

use super::error::AcmeError;

/// Runs the hook with `present` or `cleanup`, for the TXT record of a name or wildcard, or for its alias.
pub(super) async fn run(
    dns: &AcmeDns,
    action: &str,
    name: &str,
    alias: Option<&str>,
    value: &str,
) -> Result<(), AcmeError> {
    let own = format!("_acme-challenge.{}.", name.trim_start_matches("*."));
    let record = alias.map_or(own, str::to_owned);
    let mut command = dns.command.clone();
    command.extend([action.to_owned(), record, value.to_owned()]);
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
