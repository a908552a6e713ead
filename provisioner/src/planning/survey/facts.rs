//! Gathers the facts of all hosts.

use std::collections::BTreeMap;

use agent::call::Call;
use agent::facts::{Facts, Query};
use anyhow::Result;

use super::retry;
use crate::host::site::Site;

/// What hosts say, also those that are busy.
pub(crate) fn ask(
    site: &Site<'_>,
    queries: &BTreeMap<String, Query>,
) -> Result<BTreeMap<String, Facts>> {
    let hosts: Vec<String> = queries.keys().cloned().collect();
    let answers = site.on_all(&hosts, |host| {
        let query = &queries[host];
        let mut facts = requested(site.facts(host, query.clone())?, query);
        let ask = |call: &Call, seconds| site.try_ask(host, call.clone(), seconds);
        let again = retry::failed(query, &facts, ask)?;
        facts.commands.extend(again);
        anyhow::Ok(facts)
    });
    let mut all = BTreeMap::new();
    for (host, answer) in hosts.into_iter().zip(answers) {
        match answer {
            Ok(facts) => drop(all.insert(host, facts)),
            Err(error) if site.is_worker(&host) => site.give_up(&host, &format!("{error:#}")),
            Err(error) => return Err(error.context(host)),
        }
    }
    Ok(all)
}

/// Drops what a host was not asked for: a worker could otherwise answer the questions that are put to masters.
fn requested(mut facts: Facts, query: &Query) -> Facts {
    facts
        .commands
        .retain(|name, _| query.commands.contains_key(name));
    facts
        .certificates
        .retain(|stem, _| query.certificates.contains(stem));
    facts.units.retain(|name, _| query.units.contains(name));
    facts.ports.retain(|port, _| query.ports.contains(port));
    facts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_to_questions_that_were_not_asked_are_dropped() {
        let answer = agent::facts::CommandFact {
            status: Some(0),
            stdout: String::new(),
            stderr: String::new(),
        };
        let facts = Facts {
            commands: ["hosts", "images", "ingress"]
                .map(|it| (it.to_owned(), answer.clone()))
                .into(),
            ..Facts::default()
        };
        let query = Query {
            commands: [("images".to_owned(), Call::Command(Vec::new()))].into(),
            ..Query::default()
        };
        assert!(requested(facts, &query).commands.keys().eq(["images"]));
    }
}
