//! `router check`.

use std::time::SystemTime;

use clap::Args;
use config::ConfigErrors;
use config::error::InvalidValue;
use config::router::RouterConfig;
use daemon::files::{Lint, LogFile};
use daemon::output;
use daemon::timestamp::date;
use serde_json::json;

use super::{ConfigArgs, FAILED, OK};
use crate::control::Refused;
use crate::control::build::{Built, build_once};
use crate::listen::fit_to_host;
use crate::tls::help_for;

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// Print JSON: ok, errors (file, line, column, field, message, help), skipped, warnings, counts
    #[arg(long)]
    json: bool,
}

pub(super) fn check(args: &CheckArgs) -> anyhow::Result<u8> {
    let file = &args.config.config;
    let result = build_once(file, SystemTime::now()).and_then(|mut built| {
        let (_, skipped) =
            fit_to_host(&built.router).map_err(|reason| ConfigErrors::whole_file(file, reason))?;
        built.warnings.extend(skipped);
        built
            .warnings
            .extend(Lint::of::<RouterConfig>(file).into_warnings());
        if let Some(log) = &built.router.access_log_file {
            LogFile::check(log).map_err(|error| {
                let reason = format!("access_log_file: cannot open {}: {error}", log.display());
                ConfigErrors::whole_file(file, InvalidValue::new(reason))
            })?;
        }
        crate::acme::check(&built.router).map_err(|error| {
            ConfigErrors::whole_file(file, InvalidValue::new(format!("{error:#}")))
        })?;
        let Some(config) = &built.router.registry else {
            return Ok(built);
        };
        match registry::check::check(config) {
            Ok(()) => Ok(built),
            Err(error) => {
                let reason = InvalidValue {
                    message: error.to_string(),
                    help: help_for(&error).map(str::to_owned),
                };
                Err(ConfigErrors::whole_file(file, reason))
            }
        }
    });
    let is_good = result.as_ref().is_ok_and(|it| it.refused.is_empty());
    let code = if is_good { OK } else { FAILED };
    match (&result, args.json) {
        (Ok(built), false) => {
            output::warn(&built.warnings);
            match Refused::all_errors(&built.refused) {
                None => output::print(&summary(built))?,
                Some(errors) => {
                    output::complain(&errors.report());
                    output::complain(&left_out(&built.refused));
                }
            }
        }
        (Err(errors), false) => output::complain(&errors.report()),
        (result, true) => output::print(&format!("{:#}\n", as_json(result)))?,
    }
    Ok(code)
}

/// What a router does with files that are refused.
pub(super) fn left_out(refused: &[Refused]) -> String {
    let line = |it: &Refused| {
        let instead = it.served();
        format!(
            "skipped: {}: `run` serves {instead}; other files are not affected\n",
            it.file.display()
        )
    };
    refused.iter().map(line).collect()
}

fn summary(built: &Built) -> String {
    let size = built.size();
    let counted = |count: usize, one: &str| match count {
        1 => format!("1 {one}"),
        count => format!("{count} {one}s"),
    };
    let expiry = match size.soonest_expiry {
        Some(end) => format!(" (earliest expiry: {})", date(end)),
        None => String::new(),
    };
    format!(
        "ok: {} of {} in {}, {}, {}{expiry}\n",
        counted(built.snapshot.routes.len(), "route"),
        counted(built.tenants(), "tenant"),
        counted(built.route_files(), "file"),
        counted(built.upstreams(), "upstream"),
        counted(built.snapshot.certificates.len(), "certificate"),
    )
}

fn as_json(result: &Result<Built, ConfigErrors>) -> serde_json::Value {
    let skipped = |built: &Built| -> Vec<_> {
        let files = built.refused.iter();
        files.map(|it| it.file.display().to_string()).collect()
    };
    match result {
        Ok(built) => json!({
            "ok": built.refused.is_empty(),
            "errors": Refused::all_errors(&built.refused).map_or_else(|| json!([]), |it| it.to_json()),
            "skipped": skipped(built),
            "warnings": built.warnings,
            "counts": {
                "route_files": built.route_files(),
                "tenants": built.tenants(),
                "routes": built.snapshot.routes.len(),
                "upstreams": built.upstreams(),
                "certificates": built.snapshot.certificates.len(),
            },
        }),
        Err(errors) => json!({ "ok": false, "errors": errors.to_json() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::Files;

    #[test]
    fn a_summary_counts() {
        let built = build_once(&Files::new().config(), SystemTime::now()).unwrap();
        let text = summary(&built);
        let expected = "ok: 1 route of 1 tenant in 1 file, 1 upstream, 1 certificate (earliest";
        assert!(text.starts_with(expected), "{text}");
        assert_eq!(as_json(&Ok(built))["counts"]["routes"], 1);
    }

    #[test]
    fn skipped_files_are_listed() {
        let files = Files::new();
        files.write("routes.d/broken.yaml", "tenant: [\n");
        let json = as_json(&build_once(&files.config(), SystemTime::now()));
        let file = json["skipped"][0].as_str().unwrap();
        assert!(file.ends_with("broken.yaml"), "{json}");
    }

    #[test]
    fn errors_show_the_line_and_are_counted() {
        let files = Files::new();
        files.router("workers: many\n");
        let errors = build_once(&files.config(), SystemTime::now())
            .err()
            .unwrap();
        let text = errors.report();
        assert!(text.contains("router.yaml:4:10: workers: "), "{text}");
        assert!(
            text.contains("4 | workers: many") && text.ends_with("\n1 error\n"),
            "{text}"
        );
        let json = as_json(&Err(errors));
        assert_eq!(
            (&json["ok"], &json["errors"][0]["line"]),
            (&json!(false), &json!(4))
        );
    }
}
