//! The router's CPU time for one new route file, among many and among few.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::bench::measure::cpu;
use harness::bench::rounds;
use harness::ca::KeyKind;
use harness::edge::router::Router;
use harness::edge::{Edge, Upstream, route_file};
use harness::wait;

use crate::report::Row;

/// The numbers of files that are there before.
pub(crate) const COUNTS: [u32; 2] = [10_000, 100];
/// How long CPU time is counted after the file is written. It covers the debounce, the load and the copy on disk.
pub(crate) const WINDOW: Duration = Duration::from_millis(500);

struct Site {
    router: Router,
    edge: Edge,
}

pub(crate) fn measure(rounds: u32) -> Result<Row> {
    let sites = [Site::start(COUNTS[0])?, Site::start(COUNTS[1])?];
    let results = rounds::interleave(rounds, &sites, |site, round| site.add(COUNTS[0] + round))?;
    Ok(Row::new("One new file", results))
}

impl Site {
    fn start(files: u32) -> Result<Self> {
        let edge = Edge::new("route-files")?;
        edge.certificate("site", &["*.example.org"], KeyKind::Ecdsa)?;
        (0..files).try_for_each(|it| write_tenant(&edge, it))?;
        let site = Self {
            router: edge.start()?,
            edge,
        };
        // A new router saves a copy of every file, and loads them all again at its first look.
        wait::until("the router to be idle", 18 * wait::PATIENCE, || {
            let has_looked = site.loads() > 1;
            (has_looked && site.cpu_time_of_window().ok()? < WINDOW / 50).then_some(())
        })?;
        Ok(site)
    }

    /// Milliseconds of CPU time, including that of an idle router in the same time.
    fn add(&self, tenant: u32) -> Result<f64> {
        let loads = self.loads();
        write_tenant(&self.edge, tenant)?;
        let mut spent = self.cpu_time_of_window()?;
        for _ in 0..100 {
            if self.loads() > loads {
                break;
            }
            spent += self.cpu_time_of_window()?;
        }
        let endpoints = self.router.endpoints(&format!("t{tenant}.example.org"))?;
        ensure!(
            !endpoints.is_empty(),
            "the new route is not active:\n{}",
            self.router.log()
        );
        Ok(spent.as_secs_f64() * 1e3)
    }

    fn loads(&self) -> usize {
        self.router.log().matches("configuration loaded").count()
    }

    fn cpu_time_of_window(&self) -> Result<Duration> {
        let pids = [self.router.process.pid()];
        let before = cpu(&pids)?;
        thread::sleep(WINDOW);
        Ok(cpu(&pids)? - before)
    }
}

fn write_tenant(edge: &Edge, number: u32) -> Result<()> {
    let name = format!("t{number}");
    let upstreams = [Upstream::plain("web", &[edge.port(9001)])];
    edge.routes(
        &name,
        &route_file(
            &name,
            &upstreams,
            &[(&format!("{name}.example.org"), "web")],
        ),
    )
}
