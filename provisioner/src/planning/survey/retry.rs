//! A master is asked a dozen questions at once, and a busy one lets some of them run out of time. A plan would take what they
//! ask for as missing, so they are asked again, one after the other.

use agent::facts::{CommandFact, Facts, Query};
use agent::layout;
use anyhow::Result;

use crate::model::render::{admin, nodeguard};

/// The timeout of a query that is retried on its own.
const RETRY_SECONDS: u64 = 15;

/// The request timeout for an API server that is ready but slow: its host is busy, or the list is long.
const SLOW_SECONDS: u64 = 30;

/// Who asks, and the unit that answers.
const SERVERS: [(&str, &str); 2] = [
    ("etcdctl", "etcd.service"),
    ("kubectl", "kube-apiserver.service"),
];

/// New answers to the questions that have failed although their server runs, by name. `ask` gets a timeout in seconds.
pub(super) fn failed(
    query: &Query,
    facts: &Facts,
    mut ask: impl FnMut(&[String], u64) -> Result<CommandFact>,
) -> Result<Vec<(String, CommandFact)>> {
    let mut answers = Vec::new();
    let ready = admin::probe("/readyz", 5);
    for (client, unit) in SERVERS {
        if !facts.is_active(unit) {
            continue;
        }
        let client = layout::program(client);
        let mut slow = false;
        for (name, line) in &query.commands {
            if line.first() != Some(&client) || facts.answer(name).is_some() {
                continue;
            }
            let answer = loop {
                if slow {
                    // The last of repeated flags applies.
                    let timeout = format!("--request-timeout={SLOW_SECONDS}s");
                    let line = [line.as_slice(), &[timeout]].concat();
                    break ask(&line, SLOW_SECONDS + RETRY_SECONDS)?;
                }
                let answer = ask(line, RETRY_SECONDS)?;
                slow = is_silent(&answer)
                    && client == ready[0]
                    && ask(&ready, SLOW_SECONDS)?.status == Some(0);
                if !slow {
                    break answer;
                }
            };
            // This server is more than busy, and every further question would be waited for in vain.
            if is_silent(&answer) {
                break;
            }
            answers.push((name.clone(), answer));
        }
    }
    // Local commands time out too. A file that was not read in time is not damaged, and a slow guard still enforces.
    let guard = layout::program("nodeguard");
    for (name, line) in &query.commands {
        let (Some(program), Some(fact)) = (line.first(), facts.commands.get(name)) else {
            continue;
        };
        if program == "cat" && fact.status.is_none()
            || *program == guard && is_silent(fact) && facts.is_active(nodeguard::UNIT)
        {
            answers.push((name.clone(), ask(line, RETRY_SECONDS)?));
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
        for (client, name, status) in [
            ("etcdctl", "health", Some(1)),
            ("etcdctl", "members", None),
            ("kubectl", "budgets", None),
            ("kubectl", "claims", Some(1)),
            ("kubectl", "nodes", Some(0)),
        ] {
            let line = vec![layout::program(client), name.to_owned()];
            query.commands.insert(name.to_owned(), line);
            facts.commands.insert(name.to_owned(), ended(status, ""));
        }
        for (_, unit) in SERVERS {
            let fact = UnitFact {
                state: state.to_owned(),
                enabled: true,
                since: 1,
            };
            facts.units.insert(unit.to_owned(), fact);
        }
        let mut asked = Vec::new();
        let answers = failed(&query, &facts, |line, seconds| {
            let text = line.join(" ");
            asked.push(if text.contains("/readyz") {
                "ready".to_owned()
            } else {
                line[1].clone()
            });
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
                .insert(name.into(), nodeguard::command(&["status"]));
            facts.commands.insert(name.into(), fact);
        }
        let again = |facts: &Facts| failed(&query, facts, |_, _| Ok(ended(Some(0), "{}"))).unwrap();
        assert_eq!(again(&facts), []);
        facts.units.entry(nodeguard::UNIT.into()).or_default().state = "active".into();
        assert_eq!(again(&facts), [("slow".into(), ended(Some(0), "{}"))]);
    }

    #[test]
    fn a_busy_server_is_asked_again_what_it_has_not_answered() {
        let all = ("health members budgets claims".to_owned(), 4);
        assert_eq!(asked("active", &ended(Some(0), "")), all);
        // etcdctl fails if one member is not well, and says which.
        assert_eq!(asked("active", &ended(Some(1), "[]")), all);
    }

    #[test]
    fn a_file_is_read_again_after_a_timeout_and_not_if_it_is_missing() {
        for (status, retries) in [(None, 1), (Some(1), 0)] {
            let (mut query, mut facts) = (Query::default(), Facts::default());
            query
                .commands
                .insert("hosts".to_owned(), vec!["cat".to_owned()]);
            facts.commands.insert("hosts".to_owned(), ended(status, ""));
            assert_eq!(
                failed(&query, &facts, |_, _| Ok(ended(Some(0), "{}")))
                    .unwrap()
                    .len(),
                retries
            );
        }
    }

    #[test]
    fn an_api_server_that_is_ready_but_slow_gets_more_time() {
        let slow = |line: &str, seconds| {
            let responds =
                line.contains("/readyz") || line.ends_with("--request-timeout=30s") && seconds > 30;
            ended(responds.then_some(0), "")
        };
        let asked = "health budgets ready budgets claims";
        assert_eq!(asked_with("active", slow), (asked.to_owned(), 2));
    }

    #[test]
    fn a_silent_server_is_waited_for_once_and_a_stopped_one_not_at_all() {
        let silence = ended(None, "");
        assert_eq!(
            asked("active", &silence),
            ("health budgets ready".to_owned(), 0)
        );
        assert_eq!(asked("inactive", &silence), (String::new(), 0));
    }
}
