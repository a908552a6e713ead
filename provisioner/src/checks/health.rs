//! Cheap, read-only checks of what runs in a cluster, for `status` and `apply`. [`verify`](crate::checks::verify) is the thorough one.

pub(crate) mod addons;
pub(crate) mod backups;
pub(crate) mod canary;
pub(crate) mod delegation;
pub(crate) mod domains;
pub(crate) mod etcd;
pub(crate) mod ingresses;
pub(crate) mod isolation;
pub(crate) mod mutual_tls;
pub(crate) mod network;
pub(crate) mod network_policy;
pub(crate) mod oidc;
pub(crate) mod routes;
pub(crate) mod runtime;
pub(crate) mod versions;
pub(crate) mod webhooks;

use agent::call::TOO_LARGE;
use anyhow::{Context as _, Result};

use crate::host::site::Refusal;
use crate::model::plan::View;
use crate::model::problem::{Code, Owner, Problem};

/// A certificate that ends sooner is told of.
pub(crate) const SOON_DAYS: i64 = 30;

/// A master whose API server responds.
pub(crate) fn api_master<'a>(view: &'a View<'_>) -> Result<&'a str> {
    view.cluster
        .api_master
        .as_deref()
        .context("no API server responds")
}

/// As [`or_unchecked`], for a check that finds one kind of problem.
pub(crate) fn found(code: Code, owner: Owner, messages: Result<Vec<String>>) -> Vec<Problem> {
    let problem = |what| code.problem(what).owned_by(owner);
    or_unchecked(messages.map(|all| all.into_iter().map(problem).collect()))
}

/// The problems that a check found. A check that cannot run has not passed. Only a tenant can make a list too large.
pub(crate) fn or_unchecked(found: Result<Vec<Problem>>) -> Vec<Problem> {
    found.unwrap_or_else(|error| {
        let owner = Owner::tenant_if(Refusal::status(&error) == Some(TOO_LARGE));
        let problem = Code::NotChecked.problem(format!("not checked: {error:#}"));
        vec![problem.owned_by(owner)]
    })
}

#[cfg(test)]
mod tests {
    use agent::facts::CommandFact;
    use agent::protocol::Answer;

    use super::*;
    use crate::host::scripted;
    use crate::host::site::Site;
    use crate::model::plan::tests::spec;

    #[test]
    fn an_oversized_list_is_the_tenants_problem_and_a_failed_one_the_operators() {
        for (status, owner) in [(TOO_LARGE, Owner::Tenant), (500, Owner::Operator)] {
            let end = CommandFact {
                status: Some(status),
                stdout: String::new(),
                stderr: String::new(),
            };
            let environment = scripted::environment(move |_, _| Ok(Answer::Ended(end.clone())));
            let spec = spec(&[1], &[11]);
            let site = Site::connect(&spec, None, &environment).unwrap();
            let problems = found(
                Code::Webhook,
                Owner::Tenant,
                webhooks::problems(&site, "h1"),
            );
            assert_eq!(
                (problems[0].code, problems[0].owner),
                (Code::NotChecked, owner)
            );
        }
    }
}
