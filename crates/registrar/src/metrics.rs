//! What a registrar counts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use daemon::prometheus::Page;
use daemon::write_metrics;

/// What is known of one route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteNumbers {
    /// Its host rule.
    pub host: String,
    /// What is announced for it.
    pub endpoint: SocketAddr,
    /// `None` before its first check has ended.
    pub healthy: Option<bool>,
    /// Whether it stands in the registry, as far as is known.
    pub announced: bool,
    /// The stable word for why the registry does not take it.
    pub refused: Option<String>,
}

/// The numbers of a registrar. Any thread may write.
#[derive(Debug)]
pub struct RegistrarMetrics(Mutex<Numbers>);

#[derive(Debug)]
struct Numbers {
    routes: Vec<RouteNumbers>,
    configuration_refused: bool,
    /// At first, when it began.
    accepted: Instant,
    /// By registry and outcome.
    calls: BTreeMap<(String, &'static str), u64>,
}

impl RegistrarMetrics {
    /// Nothing is known yet.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self(Mutex::new(Numbers {
            routes: Vec::new(),
            configuration_refused: false,
            accepted: now,
            calls: BTreeMap::new(),
        }))
    }

    /// How things are.
    pub fn show(&self, routes: Vec<RouteNumbers>, configuration_refused: bool) {
        let mut numbers = self.lock();
        numbers.routes = routes;
        numbers.configuration_refused = configuration_refused;
    }

    /// A call of a registry has ended.
    pub fn called(&self, registry: String, outcome: &'static str, now: Instant) {
        let mut numbers = self.lock();
        if outcome == "accepted" {
            numbers.accepted = now;
        }
        *numbers.calls.entry((registry, outcome)).or_default() += 1;
    }

    /// Why what ought to be announced is not; `None` if it is.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        let numbers = self.lock();
        let count = |are: fn(&RouteNumbers) -> bool| {
            numbers.routes.iter().filter(|route| are(route)).count()
        };
        let unknown = count(|route| route.healthy.is_none());
        let missing = count(|route| route.healthy == Some(true) && !route.announced);
        let of = numbers.routes.len();
        (of == 0 || unknown + missing > 0).then(|| {
            format!("{of} routes: {unknown} not checked yet, {missing} healthy but not announced")
        })
    }

    /// In the Prometheus text format.
    #[must_use]
    pub fn render(&self, now: Instant) -> String {
        let numbers = self.lock();
        let mut page = Page::default();
        let mut refused: BTreeMap<&str, u64> = BTreeMap::new();
        for reason in numbers
            .routes
            .iter()
            .filter_map(|route| route.refused.as_deref())
        {
            *refused.entry(reason).or_default() += 1;
        }
        write_metrics! { page,
            /// 1 if the route's endpoint passes its health checks.
            gatehouse_registrar_route_healthy{host: route.host, endpoint: route.endpoint} = route.healthy == Some(true),
                for route in &numbers.routes;
            /// 1 if the route is in the registry, as far as the registrar knows.
            gatehouse_registrar_route_announced{host: route.host, endpoint: route.endpoint} = route.announced,
                for route in &numbers.routes;
            /// Routes rejected by the registry, by reason.
            gatehouse_registrar_routes_refused{reason: reason} = count, for (reason, count) in refused;
            /// Seconds since a registry last accepted an announcement or withdrawal, or since startup if none has.
            gatehouse_registrar_last_accepted_seconds = now.saturating_duration_since(numbers.accepted).as_secs();
            /// Registry requests, by outcome: accepted, refused (announcement rejected), unwelcome (caller rejected), busy,
            /// failed.
            gatehouse_registrar_calls_total{registry: registry, outcome: outcome} = *count,
                for ((registry, outcome), count) in &numbers.calls;
            /// 1 if the files on disk were rejected and the last good configuration is active.
            gatehouse_registrar_configuration_refused = numbers.configuration_refused;
        }
        page.finish()
    }

    fn lock(&self) -> MutexGuard<'_, Numbers> {
        // Whole values are put in, and counts are whole at every moment.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn route(name: &str, healthy: Option<bool>, announced: bool) -> RouteNumbers {
        RouteNumbers {
            host: format!("{name}.example.org"),
            endpoint: "10.0.7.21:443".parse().unwrap(),
            healthy,
            announced,
            refused: None,
        }
    }

    #[test]
    fn what_is_healthy_and_not_announced_is_not_ready() {
        let metrics = RegistrarMetrics::new(Instant::now());
        for (healthy, announced, ready) in [
            (None, false, false),
            (Some(true), false, false),
            (Some(true), true, true),
            (Some(false), false, true),
        ] {
            metrics.show(vec![route("a", healthy, announced)], false);
            assert_eq!(metrics.not_ready().is_none(), ready, "{healthy:?}");
        }
    }

    #[test]
    fn every_number_has_its_line() {
        let now = Instant::now();
        let metrics = RegistrarMetrics::new(now);
        let mut refused = route("b", Some(true), false);
        refused.refused = Some("outside-zones".to_owned());
        metrics.show(vec![route("a", Some(true), true), refused], true);
        let later = now + Duration::from_secs(60);
        metrics.called("https://edge-1:8444".to_owned(), "failed", now);
        metrics.called("https://edge-2:8444".to_owned(), "accepted", later);
        let text = metrics.render(later + Duration::from_secs(7));
        for line in [
            "route_healthy{host=\"b.example.org\",endpoint=\"10.0.7.21:443\"} 1",
            "route_announced{host=\"a.example.org\",endpoint=\"10.0.7.21:443\"} 1",
            "route_announced{host=\"b.example.org\",endpoint=\"10.0.7.21:443\"} 0",
            "routes_refused{reason=\"outside-zones\"} 1",
            "last_accepted_seconds 7",
            "calls_total{registry=\"https://edge-1:8444\",outcome=\"failed\"} 1",
            "calls_total{registry=\"https://edge-2:8444\",outcome=\"accepted\"} 1",
            "configuration_refused 1",
        ] {
            let line = format!("\ngatehouse_registrar_{line}\n");
            assert!(text.contains(&line), "{line}: {text}");
        }
    }
}
