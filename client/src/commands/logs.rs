//! `logs`.

use std::time::Duration;

use anyhow::Result;
use reqwest::Method;
use tenant_api::{AccessLog, LoggedRequest};
use terminal::output::print;

use super::Account;
use crate::api::is_transient;
use crate::cli::Logs;
use crate::output::{one_line, progress};

const POLL: Duration = Duration::from_secs(1);
/// The most that the broker returns at once.
const FOLLOW_LIMIT: u16 = 1000;

impl Account {
    pub(super) fn logs(&self, options: &Logs) -> Result<()> {
        let mut log = self.read_log(options, "", options.tail)?;
        if log.requests.is_empty() && !options.follow {
            progress(
                "The routers have no such request. A request appears when its response has ended, and one for a domain that is not ready belongs to no cluster: see `gatehouse domain list`.",
            );
        }
        let mut was_partial = false;
        loop {
            if log.partial && !was_partial {
                progress("warning: a router does not respond, so its requests are missing");
            }
            was_partial = log.partial;
            if log.skipped {
                progress(
                    "warning: some requests are missing, because there were too many: add --host or --status",
                );
            }
            for request in &log.requests {
                let text = if self.json {
                    serde_json::to_string(request)?
                } else {
                    one_line(&line(request))
                };
                print(&(text + "\n"))?;
            }
            if !options.follow {
                return Ok(());
            }
            log = self.next_log(options, &log.cursor)?;
        }
    }

    /// Outlasts an outage of the broker, during which the routers keep the requests.
    fn next_log(&self, options: &Logs, cursor: &str) -> Result<AccessLog> {
        loop {
            std::thread::sleep(POLL);
            match self.read_log(options, cursor, FOLLOW_LIMIT) {
                Err(error) if is_transient(&error) => {
                    progress(&format!("{error}; still following"))
                }
                result => return result,
            }
        }
    }

    fn read_log(&self, options: &Logs, cursor: &str, limit: u16) -> Result<AccessLog> {
        let limit = limit.to_string();
        let mut query = vec![("cursor", cursor), ("limit", &limit)];
        query.extend(options.host.as_deref().map(|it| ("host", it)));
        query.extend(options.status.as_deref().map(|it| ("status", it)));
        let path = ["accounts", &self.name, "clusters", &options.cluster, "logs"];
        self.api.send_with_query(Method::GET, &path, &query, &())
    }
}

fn line(request: &LoggedRequest) -> String {
    let LoggedRequest {
        time,
        client,
        status,
        host,
        path,
        response_bytes,
        ..
    } = request;
    let method = if request.method.is_empty() {
        "TCP"
    } else {
        &request.method
    };
    let milliseconds = request.duration_microseconds.div_ceil(1000);
    let cause = Vec::from_iter(
        request
            .reason
            .iter()
            .chain(&request.explanation)
            .map(String::as_str),
    )
    .join(": ");
    let text = format!(
        "{time} {client} {status} {method} {host}{path} {response_bytes}B {milliseconds}ms  {cause}"
    );
    text.trim_end().to_owned()
}
