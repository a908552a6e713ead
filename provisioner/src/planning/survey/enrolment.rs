//! Checks a host of the pool before the brokers get access to it, so that no tenant's order is the first to find a fault.

use agent::component::Content;
use anyhow::{Result, ensure};
use config::broker::{PlansFile, parse_settings};
use config::cluster::{ClusterSpec, Host};
use config::plans::Plan as Topology;

use super::Wanted;
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::plan::{Action, Phase};
use crate::model::render::Texts;
use crate::phases::packages;
use crate::planning::{planner, preflight};

/// Treats the host as the only one of a new cluster, which has every component. Installs the packages that it lacks, switches
/// SSH passwords off, reports the warnings, and changes nothing else.
///
/// # Errors
/// Each fault for which a cluster would reject the host, whatever its settings.
pub(crate) fn prepare_pool_host(
    host: &Host,
    catalog: &PlansFile,
    environment: &Environment<'_>,
) -> Result<()> {
    let release = catalog.latest();
    let mut spec = ClusterSpec {
        plan: Topology::Single,
        version: release.kubernetes,
        bundle: Some(release.bundle.clone()),
        masters: vec![host.clone()],
        workers: Vec::new(),
        // Only the brokers' hosts have its credentials.
        registry: None,
        ..parse_settings(&catalog.cluster)?
    };
    spec.components.registrar = false;
    let wanted = Wanted::with_texts(spec, Texts::default(), None)?;
    let site = Site::connect(&wanted.spec, Some(&wanted.bundle), environment)?;
    let mut found = wanted.look(&site)?;
    for step in planner::plan(&wanted.view(&found)).steps {
        if let Action::Install(missing) = &step.action {
            environment.notice(&format!("{}: {}", host.name, step.what));
            packages::run(&site, &host.name, missing)?;
            found = wanted.look(&site)?;
        }
    }
    let view = wanted.view(&found);
    // A neighbour could guess a free host's password. No receipt lists the file, because the host belongs to no cluster yet.
    for component in view
        .hosts
        .iter()
        .flat_map(|it| Phase::Packages.components(&view.context(it)))
    {
        for file in &component.files {
            if let Content::Text(text) = &file.content {
                site.run(
                    &host.name,
                    &["install", "-D", "--mode=644", "/dev/stdin", &file.path],
                    text,
                )?;
            }
        }
        for line in &component.commands {
            site.run(
                &host.name,
                &Vec::from_iter(line.iter().map(String::as_str)),
                "",
            )?;
        }
    }
    let item_bytes = |item: &str| wanted.bundle.item(item).map_or(0, |it| it.bytes);
    let plan = planner::plan(&view);
    let mut faults = Vec::new();
    let mut report = |is_fatal: bool, what: String| match is_fatal {
        true => faults.push(what),
        false => environment.notice(&format!("warning: {}: {what}", host.name)),
    };
    for seen in &view.hosts {
        preflight::host_defects(&view, seen, &plan, found.now_ms(), &item_bytes, &mut report);
    }
    ensure!(
        faults.is_empty(),
        "{} cannot run a cluster: fix the following, or remove it from `pool` for now\n  {}",
        host.name,
        faults.join("\n  ")
    );
    Ok(())
}
