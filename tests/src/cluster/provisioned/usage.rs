//! People use a cluster while something happens to it: pages through the router, and writes through its API.

use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::Person;

/// The longest that a write may wait for another master.
const LONGEST_GAP: Duration = Duration::from_secs(60);

/// Between two rounds of curl and kubectl, which would otherwise take a core from the cluster.
const PAUSE: Duration = Duration::from_millis(200);

/// What people noticed.
#[derive(Debug, Default)]
pub struct Noticed {
    /// Pages that were asked for.
    pub pages: u32,
    /// Those that did not come.
    pub failed: Vec<String>,
    /// Orders that were sent by POST.
    pub posts: u32,
    /// Those among them that got no answer: nobody may repeat them unasked.
    pub unanswered: Vec<String>,
    /// Objects that the API has said it keeps.
    pub writes: u32,
    /// Those among them that are not there afterwards.
    pub lost: Vec<String>,
    /// The longest time without a write.
    pub longest_gap: Duration,
}

impl Person {
    /// Does something while this person reads `page`, orders there, and writes objects named after `name`. It panics if more
    /// was noticed than a pause of writes and orders without an answer.
    ///
    /// # Errors
    /// If kubectl or curl cannot be run.
    ///
    /// # Panics
    /// If a page failed, a write was lost or waited too long; and with `action`.
    pub fn meanwhile(&self, name: &str, page: &str, action: impl FnOnce()) -> Result<Noticed> {
        let stop = AtomicBool::new(false);
        let noticed = thread::scope(|scope| {
            let people = scope.spawn(|| self.use_until(name, page, &stop));
            let done = panic::catch_unwind(AssertUnwindSafe(action));
            stop.store(true, Ordering::Relaxed);
            let noticed = people.join().unwrap_or_else(|it| panic::resume_unwind(it));
            if let Err(panic) = done {
                panic::resume_unwind(panic);
            }
            noticed
        })?;
        eprintln!("{name}: {noticed:?}");
        let Noticed {
            pages,
            failed,
            writes,
            lost,
            longest_gap,
            ..
        } = &noticed;
        assert!(*pages > 0 && failed.is_empty(), "{name}: {noticed:?}");
        assert!(*writes > 0 && lost.is_empty(), "{name}: {noticed:?}");
        assert!(*longest_gap < LONGEST_GAP, "{name}: {noticed:?}");
        Ok(noticed)
    }

    /// A write is repeated until it succeeds, and in the end all of them are looked for.
    fn use_until(&self, name: &str, page: &str, stop: &AtomicBool) -> Result<Noticed> {
        let mut noticed = Noticed::default();
        let began = Instant::now();
        let mut last = began;
        while !stop.load(Ordering::Relaxed) {
            let failure = |answer: String| {
                let seconds = began.elapsed().as_secs_f32();
                (!answer.ends_with(" 200")).then(|| format!("{answer} after {seconds:.0} s"))
            };
            noticed.pages += 1;
            noticed.failed.extend(failure(self.get(page)?));
            noticed.posts += 1;
            let order = self.post(&format!("{page}cgi-bin/scheme"))?;
            noticed.unanswered.extend(failure(order));
            let object = format!("{name}-{}", noticed.writes);
            let made = ["create", "configmap", &object, "--request-timeout=5s"];
            let output = self.try_kubectl(&made, "")?;
            // It may have been kept although nobody said so.
            let is_there = ["AlreadyExists", "already exists"].map(|it| output.stderr.contains(it));
            if output.status.success() || is_there.contains(&true) {
                noticed.writes += 1;
                noticed.longest_gap = noticed.longest_gap.max(last.elapsed());
                last = Instant::now();
            }
            thread::sleep(PAUSE);
        }
        noticed.longest_gap = noticed.longest_gap.max(last.elapsed());
        let kept = self.kubectl(&["get", "configmaps", "-o", "name"]);
        let kept = kept.context("look for what was written")?;
        let kept: Vec<&str> = kept.lines().collect();
        let objects = (0..noticed.writes).map(|it| format!("configmap/{name}-{it}"));
        noticed.lost = objects.filter(|it| !kept.contains(&it.as_str())).collect();
        Ok(noticed)
    }
}
