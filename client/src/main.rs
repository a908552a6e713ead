//! `gatehouse`: orders and manages a tenant's clusters, through the broker's tenant API.

#![forbid(unsafe_code)]

mod api;
mod ca;
mod cli;
mod commands;
mod files;
mod logins;
mod output;
mod prompt;
mod tokens;

use std::process::ExitCode;

fn main() -> ExitCode {
    match commands::run(terminal::cli::parse(version::with_commit!())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            terminal::output::fail("gatehouse", &output::one_line(&format!("{error:#}")));
            ExitCode::FAILURE
        }
    }
}
