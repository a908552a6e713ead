//! A master is asked a dozen questions at once, and a busy one lets some of them run out of time. A plan would take what they
//! ask for as missing, so they are asked again, one after the other.

use agent::call::Call;
use agent::facts::{CommandFact, Facts, Query};
use agent::layout;
use anyhow::Result;

use crate::model::render::nodeguard;

/// The timeout of a query that is retried on its own.
const RETRY_SECONDS: u64 = 15;

/// The timeout for an API server that is ready but slow: its host is busy, or the list is long.
const SLOW_SECONDS: u64 = 60;

const API_SERVER: &str = "kube-apiserver.service";

/// New answers to the questions that have failed although their server runs, by name. `ask` gets a timeout in seconds.
pub(super) fn failed(
    query: &Query,
    facts: &Facts,
    mut ask: impl FnMut(&Call, u64) -> Result<CommandFact>,
) -> Result<Vec<(String, CommandFact)>> {
    let (mut answers, mut given_up, mut is_api_slow) = (Vec::new(), Vec::new(), false);
    for (name, call) in &query.commands {
        let server = match call {
            Call::Etcd(_) => "etcd.service",
            Call::Get(_) | Call::List(_) => API_SERVER,
            Call::Command(line) if line.starts_with(&[layout::program("nodeguard")]) => {
                nodeguard::UNIT
            }
            _ => continue,
        };
        let has_failed = facts.commands.get(name).is_none_or(is_silent);
        if !has_failed || !facts.is_active(server) || given_up.contains(&server) {
            continue;
        }
        let is_slow = is_api_slow && server == API_SERVER;
        let mut answer = ask(call, if is_slow { SLOW_SECONDS } else { RETRY_SECONDS })?;
        if is_silent(&answer) && server == API_SERVER && !is_slow {
            is_api_slow = !is_silent(&ask(&Call::Get("/readyz".to_owned()), RETRY_SECONDS)?);
            if is_api_slow {
                answer = ask(call, SLOW_SECONDS)?;
            }
        }
        if is_silent(&answer) && server != nodeguard::UNIT {
            // This server is more than busy, and every further question would be waited for in vain.
            given_up.push(server);
        } else {
            answers.push((name.clone(), answer));
        }
    }
    Ok(answers)
}

fn is_silent(fact: &CommandFact) -> bool {
    fact.status != Some(0) && fact.stdout.is_empty()
}

#[cfg(test)]
mod tests {
    use agent::facts::UnitFact;

    use super::*;

    fn ended(status: Option<i32>, stdout: &str) -> CommandFact {
        CommandFact {
            status,
            stdout: stdout.to_owned(),
            stderr: String::new(),
        }
    }

    /// What a master is asked again that has told nothing but its nodes, and how many answers that brings.
    fn asked(state: &str, answer: &CommandFact) -> (String, usize) {
        asked_with(state, |_, _| answer.clone())
    }

    fn asked_with(state: &str, answer: impl Fn(&str, u64) -> CommandFact) -> (String, usize) {
        let (mut query, mut facts) = (Query::default(), Facts::default());
        let etcd: fn(String) -> Call = |key| Call::Etcd(agent::call::EtcdRead::Value(key));
        for (call, name, status) in [
            (etcd, "health", Some(14)),
            (etcd, "members", None),
            (Call::Get, "budgets", None),
            (Call::Get, "claims", Some(429)),
            (Call::Get, "nodes", Some(0)),
        ] {
            query
                .commands
                .insert(name.to_owned(), call(name.to_owned()));
            facts.commands.insert(name.to_owned(), ended(status, ""));
        }
        for unit in ["etcd.service", API_SERVER] {
            let fact = UnitFact {
                state: state.to_owned(),
                enabled: true,
                since: 1,
            };
            facts.units.insert(unit.to_owned(), fact);
        }
        let mut asked = Vec::new();
        let answers = failed(&query, &facts, |call, seconds| {
            let text = format!("{call:?}");
            asked.push(text.split('"').nth(1).unwrap().to_owned());
            Ok(answer(&text, seconds))
        });
        (asked.join(" "), answers.unwrap().len())
    }

    #[test]
    fn a_running_guard_is_asked_again_only_if_it_was_silent() {
        let (mut query, mut facts) = (Query::default(), Facts::default());
        for (name, fact) in [
            ("degraded", ended(Some(1), "{}")),
            ("slow", ended(None, "")),
        ] {
            query
                .commands
                .insert(name.into(), Call::Command(nodeguard::command(&["status"])));
            facts.commands.insert(name.into(), fact);
        }
        let again = |facts: &Facts| failed(&query, facts, |_, _| Ok(ended(Some(0), "{}"))).unwrap();
        assert_eq!(again(&facts), []);
        facts.units.entry(nodeguard::UNIT.into()).or_default().state = "active".into();
        assert_eq!(again(&facts), [("slow".into(), ended(Some(0), "{}"))]);
    }

    #[test]
    fn a_busy_server_is_asked_again_what_it_has_not_answered() {
        let all = ("budgets claims health members".to_owned(), 4);
        assert_eq!(asked("active", &ended(Some(0), "")), all);
    }

    #[test]
    fn an_api_server_that_is_ready_but_slow_gets_more_time() {
        let slow = |line: &str, seconds| {
            let responds = line.contains("/readyz") || seconds > 30;
            ended(responds.then_some(0), "")
        };
        let asked = "budgets /readyz budgets claims health";
        assert_eq!(asked_with("active", slow), (asked.to_owned(), 2));
    }

    #[test]
    fn a_silent_server_is_waited_for_once_and_a_stopped_one_not_at_all() {
        let silence = ended(None, "");
        assert_eq!(
            asked("active", &silence),
            ("budgets /readyz health".to_owned(), 0)
        );
        assert_eq!(asked("inactive", &silence), (String::new(), 0));
    }
}
