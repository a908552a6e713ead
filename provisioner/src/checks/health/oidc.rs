//! Whether the API servers can verify the tokens of the tenant's OIDC provider.

use anyhow::Result;

use crate::host::site::Site;
use crate::model::stack::Stack;

pub(crate) fn problems(site: &Site<'_>, master: &str, stack: &Stack) -> Result<Vec<String>> {
    if site.spec.oidc.is_none() {
        return Ok(Vec::new());
    }
    let error = site.run(
        master,
        &[
            &agent::layout::program(stack.agent()),
            "oidc-relay",
            "--check",
        ],
        "",
    )?;
    Ok(error
        .lines()
        .take(1)
        .map(|it| format!("cannot fetch the provider's keys: {it}"))
        .collect())
}
