//! Real psql and SSH sessions through the router, and their servers.

use std::net::SocketAddr;
use std::thread;

use anyhow::{Context as _, Result};

use super::Failures;
use super::model::{Dialogue, Program, Route, TENANTS};
use crate::ca::KeyKind;
use crate::clients::session::Session;
use crate::edge::Edge;
use crate::hosts::namespace::Host;
use crate::process::Process;
use crate::servers::postgres;
use crate::servers::sshd::Sshd;

pub(super) const SSH_PORT: u16 = 2222;
const DATABASE: &str = "db.example.org";

pub(super) struct Servers {
    connection_string: String,
    ssh: Vec<String>,
    _running: (Process, Sshd),
}

impl Servers {
    /// Starts sshd for the first tenant and PostgreSQL for the second, and writes their routes.
    pub(super) fn start(edge: &Edge, [near, far]: &[Host; 2]) -> Result<Self> {
        let (shell, database) = (
            SocketAddr::new(near.v4, SSH_PORT),
            SocketAddr::new(far.v4, 6432),
        );
        let leaf = edge.ca.issue(&[DATABASE], KeyKind::Ecdsa)?;
        let postgres = postgres::start("db", database, &leaf, Some(&far.namespace), edge.folder())?;
        let sshd = Sshd::start(shell, &near.namespace, edge.folder())?;
        for (tenant, host, endpoint) in [
            (TENANTS[0], &*format!("tcp:{SSH_PORT}"), shell),
            (TENANTS[1], DATABASE, database),
        ] {
            let text = format!(
                "tenant: {tenant}\nupstreams: {{real: {{endpoints: ['{endpoint}'], passthrough: true}}}}\n\
                 routes: [{{host: {host}, upstream: real}}]\n"
            );
            edge.routes(&format!("{tenant}-sessions"), &text)?;
        }
        let router = edge.https[0].ip();
        let port = Route::Postgres.port(TENANTS[0]).expect("it has a listener");
        Ok(Self {
            connection_string: format!(
                "host={DATABASE} hostaddr={router} port={port} user=postgres"
            ),
            ssh: sshd.ssh((router, SSH_PORT).into()),
            _running: (postgres, sshd),
        })
    }

    /// Plays the dialogues from the caller's network namespace. Each session works before and after `meanwhile`.
    pub(super) fn converse<T>(
        &self,
        dialogues: &[Dialogue],
        meanwhile: impl FnOnce() -> T,
    ) -> (Failures, T) {
        let sessions = Vec::from_iter(dialogues.iter().map(|it| self.open(it.program)));
        let (sessions, result) = thread::scope(|scope| {
            let threads = Vec::from_iter(
                dialogues
                    .iter()
                    .zip(sessions)
                    .map(|(dialogue, session)| scope.spawn(|| play(dialogue, session?))),
            );
            let result = meanwhile();
            (
                Vec::from_iter(threads.into_iter().map(|it| it.join().expect("no panic"))),
                result,
            )
        });
        let mut failures = Failures::new();
        for (dialogue, session) in dialogues.iter().zip(sessions) {
            if let Err(error) =
                session.and_then(|mut it| it.echo("last").context("the last message"))
            {
                failures.insert(dialogue.id, format!("{:?}: {error:#}", dialogue.program));
            }
        }
        (failures, result)
    }

    fn open(&self, program: Program) -> Result<Session> {
        let mut session = match program {
            Program::Psql => Session::psql(&self.connection_string)?,
            Program::Ssh => Session::ssh(&self.ssh)?,
        };
        session.echo("first").context("the first message")?;
        Ok(session)
    }
}

fn play(dialogue: &Dialogue, mut session: Session) -> Result<Session> {
    let mut random = fastrand::Rng::with_seed(dialogue.id.into());
    for (pause, length) in &dialogue.messages {
        thread::sleep(*pause);
        session.echo(&String::from_iter(
            (0..*length).map(|_| random.alphanumeric()),
        ))?;
    }
    Ok(session)
}
