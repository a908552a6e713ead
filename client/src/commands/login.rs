//! `login`, `logout` and `whoami`.

use anyhow::{Context as _, Result, ensure};
use reqwest::{Method, StatusCode};
use tenant_api::{API_TOKEN_PREFIX, LoginMethods, NewSession, PasswordLogin, Session};

use super::browser;
use crate::api::{Api, has_status};
use crate::cli::{self, Global};
use crate::logins::{self, Login};
use crate::output::{self, one_line, progress, table, word};
use crate::{ca, prompt};

pub(super) fn log_in(global: &Global, options: &cli::Login) -> Result<()> {
    let (server, mut saved) = logins::find(options.url.as_deref().or(global.server.as_deref()))?;
    if let Some(file) = &options.ca {
        saved.ca = Some(ca::read(file)?);
    }
    let mut api = Api::new(server, saved.ca.as_deref(), None);
    let NewSession { token, session } = if options.token_stdin {
        verify_api_token(&mut api)?
    } else {
        start_session(&api, global, options)?
    };
    let has = |name: &String| session.accounts.iter().any(|it| it.name == *name);
    if let Some(wanted) = &global.account {
        ensure!(
            has(wanted),
            "{} has no access to the account {wanted}: leave out --account to see the others",
            session.user
        );
    }
    let only = (session.accounts.len() == 1).then(|| session.accounts[0].name.clone());
    let account = global
        .account
        .clone()
        .or(only)
        .or(saved.account.filter(has));
    if account.is_none() {
        progress("You have several accounts. Choose one with --account, here or in each command.");
    }
    let login = Login {
        token: Some(token),
        account,
        ca: saved.ca,
    };
    logins::save(&api.server, login)?;
    // Nobody has the earlier token any more.
    api.token = saved.token;
    if api.has_session() {
        let _ = api.send::<()>(Method::DELETE, &["session"], &());
    }
    output::result(global.json, &session, |it| describe(it, &api))
}

fn start_session(api: &Api, global: &Global, options: &cli::Login) -> Result<NewSession> {
    let methods: LoginMethods = api.get(&["login"])?;
    ensure!(
        methods.oidc || !options.no_browser,
        "this broker has no OIDC provider: leave out --no-browser"
    );
    if methods.oidc && !options.password && !options.password_stdin {
        return browser::log_in(api, options.no_browser);
    }
    api.send(
        Method::POST,
        &["login", "password"],
        &password(global, options)?,
    )
}

fn verify_api_token(api: &mut Api) -> Result<NewSession> {
    let token = prompt::line("")?;
    ensure!(
        token.starts_with(API_TOKEN_PREFIX) && token.bytes().all(|it| it.is_ascii_graphic()),
        "standard input has no API token: pass the line that `gatehouse api-token create` printed, which starts with {API_TOKEN_PREFIX}"
    );
    api.token = Some(token.clone());
    let session = api.get(&["session"])?;
    Ok(NewSession { token, session })
}

fn password(global: &Global, options: &cli::Login) -> Result<PasswordLogin> {
    if options.password_stdin {
        return Ok(PasswordLogin {
            account: global
                .account
                .clone()
                .context("--password-stdin needs --account")?,
            password: prompt::line("")?,
        });
    }
    Ok(PasswordLogin {
        account: global
            .account
            .clone()
            .map_or_else(|| prompt::line("Account: "), Ok)?,
        password: prompt::password()?,
    })
}

pub(super) fn log_out(global: &Global) -> Result<()> {
    let (server, mut login) = logins::find(global.server.as_deref())?;
    let token = login.token.take();
    let api = Api::new(server, login.ca.as_deref(), token);
    logins::save(&api.server, login)?;
    if api.token.is_some() && !api.has_session() {
        progress("The API token is removed from this machine. It stays valid until it is revoked.");
        return Ok(());
    }
    match api.send::<()>(Method::DELETE, &["session"], &()) {
        Err(error) if !has_status(&error, StatusCode::UNAUTHORIZED) => {
            return Err(error.context(
                "the session is removed from this machine, but the broker could not end it",
            ));
        }
        _ => progress(&format!("Logged out of {}.", api.server.authority())),
    }
    Ok(())
}

pub(super) fn whoami(api: &Api, as_json: bool) -> Result<()> {
    output::result(as_json, &api.get(&["session"])?, |it| describe(it, api))
}

fn describe(session: &Session, api: &Api) -> String {
    let (server, user) = (api.server.authority(), one_line(&session.user));
    let rows = session
        .accounts
        .iter()
        .map(|it| [it.name.clone(), word(&it.role)]);
    format!(
        "Logged in to {server} as {user}, until {}.\n\n{}",
        session.expires,
        table(["ACCOUNT", "ROLE"], rows)
    )
}
