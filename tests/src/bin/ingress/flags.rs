//! Flags of the real ones.

use std::time::Duration;

use anyhow::{Context, Result, bail};

/// Those that the double heeds.
#[derive(Clone, Debug)]
pub(crate) struct Flags {
    /// Ingress objects that name another class are somebody else's.
    pub(crate) ingress_class: String,
    /// Whether those that name none are ours.
    pub(crate) without_class: bool,
    pub(crate) http_port: u16,
    pub(crate) https_port: u16,
    /// How long it goes on after SIGTERM.
    pub(crate) shutdown_grace_period: Duration,
    /// Where kubelet asks whether it is ready.
    pub(crate) ready_port: u16,
    /// Whether it stands in for F5's controller.
    pub(crate) is_f5: bool,
    /// The name of its ConfigMap.
    pub(crate) config: String,
    /// ingress-nginx: the address that it writes into Ingress objects.
    pub(crate) status_address: Option<String>,
    /// F5's: whether it writes the ConfigMap's address there.
    pub(crate) reports_status: bool,
    /// F5's: whether a rule may lack a host.
    pub(crate) allows_empty_host: bool,
    /// F5's: whether it leaves out an Ingress that NGINX rejects.
    pub(crate) has_config_safety: bool,
    /// F5's: the path of its template.
    pub(crate) template: String,
}

/// What makes no difference here.
const IGNORED: [&str; 11] = [
    "enable-custom-resources",
    "enable-leader-election",
    "enable-telemetry-reporting",
    "nginx-status",
    "disable-ipv6",
    "health-status",
    "ingress-class-by-name",
    "election-id",
    "controller-class",
    "publish-service",
    "report-node-internal-ip-address",
];

impl Flags {
    /// F5's controller has flags with a single dash.
    pub(crate) fn parse(dash: &str, arguments: impl Iterator<Item = String>) -> Result<Self> {
        let mut flags = Self {
            ready_port: 10254,
            is_f5: dash == "-",
            config: String::new(),
            status_address: None,
            reports_status: false,
            allows_empty_host: false,
            has_config_safety: false,
            template: "/nginx.ingress.tmpl".into(),
            ingress_class: "nginx".into(),
            without_class: false,
            http_port: 80,
            https_port: 443,
            shutdown_grace_period: Duration::ZERO,
        };
        for argument in arguments {
            let flag = argument
                .strip_prefix(dash)
                .and_then(|it| it.split_once('='));
            let (name, value) =
                flag.with_context(|| format!("{argument}: {dash}NAME=VALUE only"))?;
            let wrong = || argument.clone();
            match name {
                "ingress-class" => value.clone_into(&mut flags.ingress_class),
                "watch-ingress-without-class" => {
                    flags.without_class = value.parse().with_context(wrong)?
                }
                "http-port" => flags.http_port = value.parse().with_context(wrong)?,
                "https-port" => flags.https_port = value.parse().with_context(wrong)?,
                "shutdown-grace-period" => {
                    flags.shutdown_grace_period =
                        Duration::from_secs(value.parse().with_context(wrong)?);
                }
                "ready-status-port" => flags.ready_port = value.parse().with_context(wrong)?,
                "publish-status-address" => flags.status_address = Some(value.to_owned()),
                "report-ingress-status" => {
                    flags.reports_status = value.parse().with_context(wrong)?
                }
                "allow-empty-ingress-host" => {
                    flags.allows_empty_host = value.parse().with_context(wrong)?
                }
                "enable-config-safety" => {
                    flags.has_config_safety = value.parse().with_context(wrong)?
                }
                "ingress-template-path" => value.clone_into(&mut flags.template),
                "nginx-configmaps" | "configmap" => {
                    let name = value.split_once('/').with_context(wrong)?.1;
                    name.clone_into(&mut flags.config);
                }
                // What else it could be is not in this double.
                "health-status-uri" if value == "/healthz" => {}
                _ if IGNORED.contains(&name) => {}
                _ => bail!("unknown flag (or not in this double): {argument}"),
            }
        }
        Ok(flags)
    }
}
