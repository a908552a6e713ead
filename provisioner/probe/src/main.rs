//! The application that `provisioner verify` runs in pods: a small server, and clients that are started by `kubectl exec`.

#![forbid(unsafe_code)]

mod clients;
mod grpc;
mod server;

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::{env, fs};

/// Where it serves TCP and UDP.
const PORT: u16 = 8080;

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let output = match arguments[..] {
        ["serve"] => server::run(),
        ["echo", word] => Ok(word.to_owned()),
        ["reach", ref pods @ ..] => clients::reach(pods),
        ["open", ref addresses @ ..] => Ok(clients::open(addresses)),
        ["resolve", name] => clients::resolve(name),
        ["get", host] => clients::get(host),
        ["write", path, word] => fs::write(path, word).map(|()| String::new()),
        _ => Err(io::Error::other("unknown command")),
    };
    match output.and_then(|it| io::stdout().write_all(it.as_bytes())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
