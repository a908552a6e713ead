//! What the registry's API reports about this router's endpoints.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

use config::route::UpstreamProtocol;
use registry::api::Endpoints;
use registry_client::access_log::{AccessLogQuery, RecentRequests};
use registry_client::mutual_tls::{EndpointRoute, ProbeSpec};
use registry_client::traffic::TenantTraffic;
use registry_client::types::Check;

use super::{Control, lock};
use crate::control::registry::trust;
use crate::observe::access_log::recent;
use crate::tls::ClientConfigs;
use crate::upstream::health::check_once;
use crate::upstream::{Endpoint, Retired};

const PROBE_SECONDS: u32 = 3;

impl Endpoints for Control {
    fn traffic(&self) -> Vec<TenantTraffic> {
        let tenants = Arc::clone(&lock(&self.state).interner.tenants);
        let mut all = Vec::new();
        for tenant in tenants.all() {
            let total = tenant.traffic.read().map(|it| it.total);
            all.extend(total.map(|it| TenantTraffic {
                tenant: tenant.name().to_owned(),
                requests: it.requests(),
                client_errors: it.statuses[4],
                server_errors: it.server_errors(),
                latency_microseconds: it.microseconds,
                latency_buckets: it.durations.into(),
            }));
        }
        all
    }

    fn recent_requests(&self, tenant: &str, query: &AccessLogQuery) -> RecentRequests {
        recent::read(tenant, query)
    }

    fn routes_to(&self, address: IpAddr) -> Vec<EndpointRoute> {
        let mut routes = Vec::new();
        for target in self.published.load_full().routes.iter() {
            let endpoints = target
                .upstream
                .endpoints
                .iter()
                .filter(|it| it.address.ip() == address);
            routes.extend(endpoints.map(|it| {
                EndpointRoute {
                    host: target.host.to_string(),
                    endpoint: it.address,
                    client_certificate: it
                        .tls
                        .as_ref()
                        .is_some_and(|tls| tls.has_client_certificate()),
                }
            }));
        }
        routes
    }

    fn probe(&self, spec: ProbeSpec) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send>> {
        let cas = self.client_cas();
        Box::pin(async move {
            let name = &spec.tls.server_name;
            let tls = ClientConfigs::new().for_upstream(name, trust(&spec.tls.trust));
            let mut tls = tls.map_err(|error| error.to_string())?;
            if spec.tls.client_certificate {
                tls = tls.with_client_certificate(&cas, &spec.tenant);
            }
            let endpoint = Endpoint {
                // It never enters a pool.
                id: 0,
                tenant: spec.tenant.into(),
                address: spec.endpoint,
                protocol: UpstreamProtocol::Http1,
                tls: Some(Arc::new(tls)),
                retired: Retired::default(),
            };
            let check = Check {
                path: Some("/healthz".to_owned()),
                interval: PROBE_SECONDS,
                timeout: PROBE_SECONDS,
                failures: 1,
            };
            check_once(&endpoint, &check, name)
                .await
                .map_err(|error| error.to_string())
        })
    }
}
