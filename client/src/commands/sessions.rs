//! `session`.

use anyhow::Result;
use reqwest::{Method, StatusCode};
use tenant_api::{ListedSession, Sessions};

use crate::api::{Api, has_status};
use crate::cli::Session;
use crate::output::{self, or_dash, progress, table};

pub(super) fn run(api: &Api, command: Session, as_json: bool) -> Result<()> {
    let end = |id: &str| api.send::<()>(Method::DELETE, &["sessions", id], &());
    match command {
        Session::List => {
            let Sessions { sessions } = api.get(&["sessions"])?;
            output::result(as_json, &sessions, |sessions| {
                table(
                    ["ID", "STARTED", "EXPIRES", "ADDRESS", "CLIENT"],
                    sessions.iter().map(row),
                )
            })
        }
        Session::End { id: Some(id), .. } => {
            end(&id)?;
            progress(&format!("The session {id} has ended."));
            Ok(())
        }
        Session::End { id: None, .. } => {
            let Sessions { sessions } = api.get(&["sessions"])?;
            for session in sessions.iter().filter(|it| !it.current) {
                match end(&session.id) {
                    Err(error) if !has_status(&error, StatusCode::NOT_FOUND) => return Err(error),
                    _ => {}
                }
            }
            progress("All your other sessions have ended.");
            Ok(())
        }
    }
}

fn row(session: &ListedSession) -> [String; 5] {
    let client = or_dash(session.user_agent.as_ref());
    [
        session.id.clone(),
        or_dash(session.started.as_ref()),
        session.expires.clone(),
        or_dash(session.address.as_ref()),
        if session.current {
            format!("{client} (this session)")
        } else {
            client
        },
    ]
}
