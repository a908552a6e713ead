//! Lets a scenario continue after a failed check, so that one cluster start-up reports every failure.

use std::panic::{AssertUnwindSafe, Location, catch_unwind};

/// Fails the test when it is dropped, if a check has failed. Declare it after the hosts: they then print their logs.
#[derive(Default)]
pub struct Checks {
    failures: Vec<String>,
}

impl Checks {
    /// Runs a check whose result later steps do not need. A panic is printed at once, and recorded.
    #[track_caller]
    pub fn run(&mut self, check: impl FnOnce()) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(check)) {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            let summary = text.and_then(|it| it.lines().next()).unwrap_or_default();
            self.failures
                .push(format!("{}: {summary}", Location::caller()));
        }
    }
}

impl Drop for Checks {
    fn drop(&mut self) {
        if self.failures.is_empty() {
            return;
        }
        let failures = self.failures.join("\n");
        let report = format!("failed checks (the first may have caused others):\n{failures}");
        // A second panic would abort the process, and leave the hosts running.
        assert!(std::thread::panicking(), "{report}");
        eprintln!("{report}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failed_check_is_reported_and_fails_the_test() {
        Checks::default().run(|| {});
        let result = catch_unwind(|| {
            let mut checks = Checks::default();
            checks.run(|| panic!("one"));
            checks.run(|| {});
            checks.run(|| panic!("{}", "two".to_owned()));
        });
        let report = result.unwrap_err().downcast::<String>().unwrap();
        let failures = report.lines().filter_map(|it| it.split(": ").nth(1));
        assert!(failures.eq(["one", "two"]), "{report}");
    }

    #[test]
    fn a_failed_step_after_a_failed_check_unwinds_normally() {
        let result = catch_unwind(|| {
            let mut checks = Checks::default();
            checks.run(|| panic!("check"));
            panic!("step");
        });
        assert_eq!(result.unwrap_err().downcast_ref(), Some(&"step"));
    }
}
