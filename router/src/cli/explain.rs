//! `router explain`.

use std::net::IpAddr;
use std::time::SystemTime;

use clap::Args;
use config::net::parse_ip_address;
use config::route::HostMatch;
use daemon::output;

use super::{ConfigArgs, FAILED, OK, REFUSED, mention_left_out, mention_registry};
use crate::acme;
use crate::control::build::build_once;
use crate::explain::{InvalidQuestion, Outcome, Question, explain as answer, explain_port};
use crate::tls::FIRST_CERTIFICATE;

#[derive(Debug, Args)]
pub(super) struct ExplainArgs {
    /// The URL, for example https://www.example.org/path, or a TCP port as tcp:2222
    url: String,
    #[command(flatten)]
    config: ConfigArgs,
    /// TLS server name (SNI), if it differs from the URL's host, as when a browser reuses a
    /// connection that it opened for another name
    #[arg(long, value_name = "NAME")]
    sni: Option<String>,
    /// The client's address, for allow and deny lists, `trusted_proxies` and `trusted_cdns` [default: 192.0.2.1]
    #[arg(long, value_name = "ADDRESS", value_parser = parse_ip_address)]
    client: Option<IpAddr>,
    /// Request method
    #[arg(long, value_name = "METHOD", default_value = "GET")]
    method: String,
    /// Request header; may be repeated
    #[arg(long = "header", short = 'H', value_name = "NAME: VALUE")]
    headers: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Exit with 3 if the request is neither forwarded nor redirected
    #[arg(long)]
    exit_code: bool,
}

pub(super) fn explain(args: &ExplainArgs) -> anyhow::Result<u8> {
    let question = question(args)?;
    let now = SystemTime::now();
    let built = match build_once(&args.config.config, now) {
        Ok(built) => built,
        Err(errors) => {
            output::complain(&errors.report());
            return Ok(FAILED);
        }
    };
    let snapshot = acme::with_cached(&built.snapshot, &built.router);
    let explanation = match HostMatch::parse(&args.url) {
        Ok(rule @ HostMatch::Port(_)) => explain_port(&snapshot, &rule, question.client),
        _ => answer(&snapshot, &question, now),
    };
    output::print(&if args.json {
        serde_json::to_string_pretty(&explanation)? + "\n"
    } else {
        explanation.to_string()
    })?;
    mention_left_out(&built);
    mention_registry(&built);
    if let (Outcome::HandshakeRefused { .. }, None) = (&explanation.outcome, &explanation.rule) {
        let help = match built.router.acme {
            Some(_) => "/acme on a running router's admin listener shows the state of each order",
            None => FIRST_CERTIFICATE,
        };
        output::complain(&format!("help: {help}\n"));
    }
    let is_refused = matches!(
        explanation.outcome,
        Outcome::Refused { .. } | Outcome::HandshakeRefused { .. } | Outcome::Closed { .. }
    );
    Ok(if args.exit_code && is_refused {
        REFUSED
    } else {
        OK
    })
}

fn question(args: &ExplainArgs) -> Result<Question, InvalidQuestion> {
    let mut question = Question::new(&args.url)?;
    if let Some(sni) = &args.sni {
        question.sni = Some(sni.clone());
    }
    if let Some(client) = args.client {
        question.client = client;
    }
    question.method.clone_from(&args.method);
    for header in &args.headers {
        question.field(header)?;
    }
    Ok(question)
}
