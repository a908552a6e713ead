//! Runs a command.

mod api_tokens;
mod browser;
mod clusters;
mod credentials;
mod domains;
mod kubectl;
mod login;
mod logs;
mod offboard;
mod operation;
mod sessions;
mod show;
mod volumes;

use anyhow::{Context as _, Result, ensure};
use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tenant_api::{Order, Undelete, Update};

use crate::api::Api;
use crate::cli::{Cli, Command, Global};
use crate::logins;

/// A logged-in user's commands for one account.
struct Account {
    api: Api,
    name: String,
    json: bool,
}

pub(crate) fn run(Cli { global, command }: Cli) -> Result<()> {
    let account = || Account::open(&global);
    match command {
        Command::Documents(documents) => Ok(documents.write::<Cli>()?),
        Command::Login(options) => login::log_in(&global, &options),
        Command::Logout => login::log_out(&global),
        Command::Session(command) => sessions::run(&connect(&global)?.0, command, global.json),
        Command::Whoami => login::whoami(&connect(&global)?.0, global.json),
        Command::Plans { plan } => show::plans(&connect(&global)?.0, plan.as_deref(), global.json),
        Command::List => account()?.list(),
        Command::Show { cluster } => account()?.show(&cluster),
        Command::History { cluster } => account()?.history(&cluster),
        Command::Logs(options) => account()?.logs(&options),
        Command::Cancel { target } => account()?.cancel(&target),
        Command::ApiToken(command) => account()?.api_token(command),
        Command::Offboard { person, yes } => account()?.offboard(&person, yes),
        Command::Use { cluster } => account()?.use_cluster(&cluster),
        Command::Token { cluster } => account()?.print_token(&cluster),
        Command::Create {
            target,
            plan,
            hosts,
            set,
        } => {
            let parameters = clusters::parameters(Some(hosts), set)?;
            account()?.create(&target, &Order { plan, parameters })
        }
        Command::Scale {
            target,
            hosts,
            accept_data_loss,
        } => {
            let accepted = (!accept_data_loss.is_empty())
                .then(|| ("accept_data_loss".to_owned(), json!(accept_data_loss)));
            let parameters = clusters::parameters(Some(hosts), Vec::from_iter(accepted))?;
            account()?.update(
                &target,
                &Update {
                    parameters,
                    ..Update::default()
                },
            )
        }
        Command::Update { target, plan, set } => {
            let parameters = clusters::parameters(None, set)?;
            account()?.update(
                &target,
                &Update {
                    plan,
                    parameters,
                    upgrade: false,
                },
            )
        }
        Command::Upgrade { target, yes } => account()?.upgrade(&target, yes),
        Command::Delete { target, yes } => account()?.delete(&target, yes),
        Command::Undelete {
            target,
            backup,
            name,
            plan,
        } => account()?.undelete(&target, &Undelete { backup, name, plan }),
        Command::Domain(command) => account()?.domain(command),
        Command::Volume(command) => account()?.volume(command),
        Command::Credential(command) => account()?.credential(command),
    }
}

/// The API with the saved session, and the account to use.
fn connect(global: &Global) -> Result<(Api, Option<String>)> {
    let (server, login) = logins::find(global.server.as_deref())?;
    ensure!(
        login.token.is_some(),
        "you are not logged in: run `gatehouse login {}`",
        server.authority()
    );
    let api = Api::new(server, login.ca.as_deref(), login.token);
    Ok((api, global.account.clone().or(login.account)))
}

impl Account {
    fn open(global: &Global) -> Result<Self> {
        let (api, name) = connect(global)?;
        Ok(Self {
            api,
            name: name.context(
                "you have several accounts: choose one of `gatehouse whoami` with --account",
            )?,
            json: global.json,
        })
    }

    /// `path` is below the account's clusters.
    fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &[&str],
        body: &impl Serialize,
    ) -> Result<T> {
        self.api.send(
            method,
            &[&["accounts", &self.name, "clusters"], path].concat(),
            body,
        )
    }

    fn get<T: DeserializeOwned>(&self, path: &[&str]) -> Result<T> {
        self.send(Method::GET, path, &())
    }
}
