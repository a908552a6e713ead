//! `router announce`: the registrar.

use std::path::PathBuf;

use anyhow::Context as _;
use clap::Args;
use config::registrar::RegistrarConfig;
use daemon::files::Lint;
use daemon::logging::{self, LogFormat};
use daemon::output;
use daemon::table::table;
use registrar::daemon::serve;
use registrar::load::load;
use registrar::once::{Report, once};
use registrar::trial::{Trial, TriedRoute, try_out};
use registry_client::ClientRuntime;
use serde::Serialize;

use super::{FAILED, OK, without_certificate};
use crate::observe::logging::effective_filter;

#[derive(Debug, Args)]
pub(super) struct AnnounceArgs {
    /// Registrar configuration file; relative paths in it are resolved against its directory
    #[arg(
        long,
        short,
        value_name = "FILE",
        default_value = "/etc/gatehouse/registrar.yaml"
    )]
    config: PathBuf,
    /// Dry run: run each health check once, check that each registry is healthy and would accept
    /// the credential and routes, print the results and exit. Exits with 1 if any check fails
    #[arg(long, group = "single")]
    check: bool,
    /// Check and announce once, print the result and exit. Exits with 1 unless every route is
    /// announced. Replaces the announcement of a running registrar with the same instance name, so
    /// unhealthy routes are withdrawn. The announcement is not renewed and expires after its TTL
    #[arg(long, group = "single")]
    once: bool,
    /// Print JSON (with --check or --once)
    #[arg(long, requires = "single")]
    json: bool,
    /// Log format; auto is text on a terminal and JSON otherwise
    #[arg(long, value_enum, default_value_t)]
    log_format: LogFormat,
    /// Log filter in RUST_LOG syntax, for example info,registrar=debug
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
}

pub(super) fn announce(args: &AnnounceArgs) -> anyhow::Result<u8> {
    // What happens once is in the report.
    let single = args.once || args.check;
    let filter = effective_filter(args.log.as_deref().or(single.then_some("off")));
    let logs = logging::start(args.log_format, filter.as_deref(), None)?;
    let result = run(args);
    logs.finish();
    result
}

fn run(args: &AnnounceArgs) -> anyhow::Result<u8> {
    let loaded = match load(&args.config) {
        Ok(loaded) => loaded,
        Err(errors) => {
            output::complain(&errors.report());
            return Ok(FAILED);
        }
    };
    if !args.once && !args.check {
        return serve(&args.config, loaded).map(|()| OK);
    }
    let runtime = ClientRuntime::new().context("cannot start the async runtime")?;
    let (ok, text) = if args.check {
        output::warn(&Lint::of::<RegistrarConfig>(&args.config).into_warnings());
        let trial = runtime.block_on(try_out(&loaded));
        (trial.ok, written(args, &trial, found)?)
    } else {
        let report = runtime.block_on(once(&loaded));
        (report.ok, written(args, &report, told)?)
    };
    output::print(&text)?;
    Ok(if ok { OK } else { FAILED })
}

fn written<T: Serialize>(
    args: &AnnounceArgs,
    value: &T,
    for_people: fn(&T) -> String,
) -> anyhow::Result<String> {
    Ok(if args.json {
        serde_json::to_string_pretty(value)? + "\n"
    } else {
        for_people(value)
    })
}

fn yes_or_no(yes: bool) -> String {
    if yes { "yes" } else { "no" }.to_owned()
}

fn found(trial: &Trial) -> String {
    let routes = trial.routes.iter().map(|route| {
        [
            route.host.clone(),
            route.endpoint.to_string(),
            yes_or_no(route.healthy),
            route.reason.clone().unwrap_or_default(),
        ]
    });
    let registries = trial.registries.iter().map(|registry| {
        [
            registry.registry.clone(),
            yes_or_no(registry.ok),
            registry.reason.clone().unwrap_or_default(),
        ]
    });
    let mut text = table(["HOST", "ENDPOINT", "HEALTHY", "REASON"], routes);
    text.push('\n');
    text += &table(["REGISTRY", "READY", "REASON"], registries);
    let bare = trial
        .routes
        .iter()
        .filter(|it| it.has_certificate == Some(false));
    let warning = |it: &TriedRoute| format!("warning: {}", without_certificate(&it.host));
    let warnings: String = bare.map(warning).collect();
    if !warnings.is_empty() {
        text.push('\n');
        text += &warnings;
    }
    let (tenant, instance) = (&trial.tenant, &trial.instance);
    text +=
        &format!("\ndry run: nothing was announced for instance {instance} of tenant {tenant}\n");
    text
}

fn told(report: &Report) -> String {
    let rows = report.routes.iter().map(|route| {
        [
            route.host.clone(),
            route.endpoint.to_string(),
            yes_or_no(route.healthy),
            yes_or_no(route.announced),
            route.reason.clone().unwrap_or_default(),
        ]
    });
    let head = ["HOST", "ENDPOINT", "HEALTHY", "ANNOUNCED", "REASON"];
    let mut text = table(head, rows);
    let (tenant, instance) = (&report.tenant, &report.instance);
    for error in &report.errors {
        text.push_str(&format!("failed: {error}\n"));
    }
    let announced = report.routes.iter().any(|route| route.announced);
    text.push_str(&match &report.registry {
        Some(registry) if announced => {
            let ttl = report.ttl;
            format!("announced instance {instance} of tenant {tenant} to {registry}, TTL {ttl} s\n")
        }
        Some(registry) => format!(
            "no routes are announced for instance {instance} of tenant {tenant} at {registry}\n"
        ),
        None => format!("nothing was announced for instance {instance} of tenant {tenant}\n"),
    });
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use registrar::once::ReportedRoute;
    use registrar::trial::TriedRegistry;

    #[test]
    fn a_report_tells_each_route_and_by_whom() {
        let route = |name: &str, healthy, announced, reason: Option<&str>| ReportedRoute {
            host: format!("{name}.example.org"),
            endpoint: "10.0.7.21:443".parse().unwrap(),
            healthy,
            announced,
            reason: reason.map(str::to_owned),
        };
        let report = Report {
            ok: false,
            tenant: "acme".into(),
            instance: "w1".into(),
            registry: Some("https://edge-2:443".into()),
            ttl: 60,
            errors: vec!["https://edge-1:443: closed".into()],
            routes: vec![
                route("a", true, true, None),
                route("b", false, false, Some("closed")),
                route("c", true, false, Some("not yours (outside-zones)")),
            ],
        };
        let expected = "\
HOST           ENDPOINT       HEALTHY  ANNOUNCED  REASON
a.example.org  10.0.7.21:443  yes      yes
b.example.org  10.0.7.21:443  no       no         closed
c.example.org  10.0.7.21:443  yes      no         not yours (outside-zones)
failed: https://edge-1:443: closed
announced instance w1 of tenant acme to https://edge-2:443, TTL 60 s
";
        assert_eq!(told(&report), expected);
    }

    #[test]
    fn a_trial_tells_of_each_route_and_registry() {
        let trial = Trial {
            ok: false,
            tenant: "acme".into(),
            instance: "w1".into(),
            routes: vec![TriedRoute {
                host: "a.example.org".into(),
                endpoint: "10.0.7.21:443".parse().unwrap(),
                healthy: true,
                reason: None,
                has_certificate: Some(false),
            }],
            registries: vec![TriedRegistry {
                registry: "https://edge-1:8444".into(),
                ok: false,
                reason: Some("closed".into()),
            }],
        };
        let expected = "\
HOST           ENDPOINT       HEALTHY  REASON
a.example.org  10.0.7.21:443  yes

REGISTRY             READY  REASON
https://edge-1:8444  no     closed

warning: no router certificate covers a.example.org: clients get a TLS error; run `router init 'a.example.org'` on the router to create a test certificate

dry run: nothing was announced for instance w1 of tenant acme
";
        assert_eq!(found(&trial), expected);
    }
}
