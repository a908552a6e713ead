//! Stands in for ingress-nginx and, as `/nginx-ingress`, for F5's controller, neither of which is in a package registry: it
//! follows Ingress objects and turns them into the configuration of Debian's NGINX in the same pod.
//!
//! Of the real ones it has the flags that are named in [`Flags`], hosts and paths, `/healthz`, the ConfigMap keys in `settings`
//! with their defaults, addresses in Ingress objects, and F5's template and rejections. It knows
//! only the annotations in `annotations`.

mod annotations;
mod configuration;
mod flags;
#[cfg(test)]
mod mutual_tls;
mod offline;
mod readiness;
mod servers;
mod settings;
mod slices;
mod verdicts;

use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::cluster::watch::Api;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::configuration::Cluster;
use crate::flags::Flags;
use crate::verdicts::Reporter;

const CONFIGURATION: &str = "/tmp/nginx.conf";

/// How soon after another a change is put into force: NGINX starts new workers each time.
const PAUSE: Duration = Duration::from_millis(300);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let mut arguments = std::env::args().peekable();
    let own = arguments.next().unwrap_or_default();
    let done = match own.rsplit('/').next() {
        _ if arguments.next_if_eq("print-f5").is_some() => offline::print_f5(arguments),
        Some("wait-shutdown") => wait_for_shutdown().await,
        Some("nginx-ingress") => run("-", arguments).await,
        _ => run("--", arguments).await,
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ingress: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// What kubelet executes before it ends the container: tells the controller, and lasts as long as NGINX does.
async fn wait_for_shutdown() -> Result<()> {
    kill(Pid::from_raw(1), Signal::SIGTERM)?;
    while Path::new(configuration::PID).exists() {
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn run(dash: &str, arguments: impl Iterator<Item = String>) -> Result<()> {
    let flags = Flags::parse(dash, arguments)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let certificate = rcgen::generate_simple_self_signed(["ingress.local".to_owned()])?;
    std::fs::write(configuration::CERTIFICATE, certificate.cert.pem())?;
    std::fs::write(configuration::KEY, certificate.signing_key.serialize_pem())?;
    let api = Api::of_pod()?;
    let mut ingresses = api.follow("/apis/networking.k8s.io/v1/ingresses");
    let mut services = api.follow("/api/v1/services");
    let is_f5 = flags.is_f5;
    let template = is_f5.then(|| std::fs::read_to_string(&flags.template));
    let template = template.transpose().context("read the template")?;
    let write = |cluster: &Cluster| {
        let passwords = cluster
            .ingresses
            .values()
            .filter_map(|it| annotations::passwords(it, cluster));
        for (file, pem) in cluster.certificates().into_values().chain(passwords) {
            if !std::fs::exists(&file)? {
                std::fs::write(file, pem)?;
            }
        }
        std::io::Result::Ok(configuration::write(&flags, template.as_deref(), cluster))
    };
    let mut endpoints = api.follow(if is_f5 {
        slices::PATH
    } else {
        "/api/v1/endpoints"
    });
    let mut configs = api.follow("/api/v1/namespaces/ingress-nginx/configmaps");
    let mut secrets = api.follow("/api/v1/secrets");
    for list in [
        &mut secrets,
        &mut ingresses,
        &mut services,
        &mut endpoints,
        &mut configs,
    ] {
        list.wait_for(Option::is_some).await?;
    }
    if is_f5 {
        insist_on_class(&api, &flags.ingress_class).await?;
    }
    let mut cluster = || {
        Some(Cluster {
            ingresses: ingresses.borrow_and_update().clone()?,
            services: services.borrow_and_update().clone()?,
            endpoints: match endpoints.borrow_and_update().clone()? {
                slices if is_f5 => Arc::new(slices::as_endpoints(&slices)),
                endpoints => endpoints,
            },
            configs: configs.borrow_and_update().clone()?,
            secrets: secrets.borrow_and_update().clone()?,
        })
    };
    let first = cluster().context("lists that are there")?;
    let mut text = write(&first)?;
    install(&flags, &first, write)?;
    let mut nginx = Command::new("/usr/sbin/nginx")
        .args(["-e", "stderr", "-c", CONFIGURATION])
        .spawn()
        .context("start NGINX")?;
    let health = TcpListener::bind(("0.0.0.0", flags.ready_port))?;
    let port = flags.http_port;
    std::thread::spawn(move || readiness::serve(&health, port, is_f5));
    let mut reporter = Reporter::default();
    loop {
        tokio::select! {
            _ = terminate.recv() => return end(&flags, nginx).await,
            () = sleep(PAUSE) => {}
        }
        if let Some(status) = nginx.try_wait()? {
            bail!("NGINX has ended: {status}");
        }
        let Some(cluster) = cluster() else { continue };
        let next = write(&cluster)?;
        if next != text {
            install(&flags, &cluster, write)?;
            kill(pid(&nginx)?, Signal::SIGHUP)?;
            text = next;
        }
        let configured = cluster.config(&flags)["external-status-address"].as_str();
        let address = configured.filter(|_| flags.reports_status);
        let address = address.or(flags.status_address.as_deref());
        for verdict in verdicts::of(&flags, &cluster.ingresses) {
            if let Err(error) = reporter.report(&api, &flags, address, verdict).await {
                eprintln!("ingress: {error:#}");
            }
        }
    }
}

/// Writes the configuration. Without config safety, one Ingress that NGINX rejects makes every reload fail.
fn install(
    flags: &Flags,
    cluster: &Cluster,
    write: impl Fn(&Cluster) -> std::io::Result<String>,
) -> Result<()> {
    const TRIAL: &str = "/tmp/trial.conf";
    let is_valid = |cluster: &Cluster| {
        std::fs::write(TRIAL, write(cluster)?)?;
        anyhow::Ok(
            Command::new("/usr/sbin/nginx")
                .args(["-tq", "-e", "stderr", "-c", TRIAL])
                .status()?
                .success(),
        )
    };
    let mut kept = cluster.clone();
    if flags.has_config_safety && !is_valid(cluster)? {
        kept.ingresses = Arc::default();
        for (key, ingress) in cluster.ingresses.iter() {
            Arc::make_mut(&mut kept.ingresses).insert(key.clone(), ingress.clone());
            if !is_valid(&kept)? {
                Arc::make_mut(&mut kept.ingresses).remove(key);
            }
        }
    }
    Ok(std::fs::write(CONFIGURATION, write(&kept)?)?)
}

/// F5's controller does not start where its class is another one's.
async fn insist_on_class(api: &Api, name: &str) -> Result<()> {
    let mut classes = api.follow("/apis/networking.k8s.io/v1/ingressclasses");
    let classes = classes.wait_for(Option::is_some).await?.clone();
    let mut classes = classes.iter().flat_map(|it| it.iter());
    let class = classes.find(|(key, _)| key.1 == name);
    let controller = class.map(|(_, it)| it["spec"]["controller"].to_string());
    let controller = controller.with_context(|| format!("no IngressClass {name}"))?;
    if controller != "\"nginx.org/ingress-controller\"" {
        bail!("IngressClass {name} is that of {controller}");
    }
    Ok(())
}

/// Lets requests that are under way end first.
async fn end(flags: &Flags, mut nginx: Child) -> Result<()> {
    sleep(flags.shutdown_grace_period).await;
    kill(pid(&nginx)?, Signal::SIGQUIT)?;
    while nginx.try_wait()?.is_none() {
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

fn pid(process: &Child) -> Result<Pid> {
    Ok(Pid::from_raw(process.id().try_into()?))
}
