//! Reloads only the route files that have changed.
//!
//! Invariant: the result is that of a whole reload. Files affect each other only through conflicting rules, so the refused files are
//! read again with the changed ones, and so is every file that a rule in that scope conflicts with.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use config::ConfigErrors;
use daemon::files::is_nobodys;

use super::{Control, Loads, Outcome, ReloadReport, lock};
use crate::control::build::{self, Previous};
use crate::control::files::{FileConflict, FileRules};
use crate::control::load::{self, LoadedRoutes};
use crate::route::RouteTable;

/// With more files, the searches in the scope would cost more than a whole reload.
const MAX_FILES: usize = 256;
/// Each pass finds one more conflict of each rule, and reads the whole scope again.
const MAX_PASSES: usize = 4;

impl Control {
    /// As [`Control::reload`], if only these paths have changed since the last load.
    ///
    /// # Errors
    /// As there.
    pub fn reload_changed(&self, paths: &[PathBuf]) -> Result<ReloadReport, ConfigErrors> {
        self.reload_only(paths).map_or_else(|| self.reload(), Ok)
    }

    /// `None` if everything must be read. Nothing has changed then.
    pub(in crate::control) fn reload_only(&self, paths: &[PathBuf]) -> Option<ReloadReport> {
        let mut loads = lock(&self.loads);
        let started = (Instant::now(), SystemTime::now());
        let (snapshot, files) = (self.published.load_full(), self.files());
        if matches!(self.last_load.load().outcome, Outcome::Refused(_)) {
            return None;
        }
        let mut paths = paths.to_vec();
        let mut passes = 0..MAX_PASSES;
        let (scope, routes) = loop {
            passes.next()?;
            let scope = loads.scope(&paths)?;
            let routes = loads.read(&scope, &files)?;
            let rivals = rivals(&scope, &routes, &files, snapshot.routes.clone())?;
            if rivals.is_empty() {
                break (scope, routes);
            }
            paths.extend(rivals);
        };
        for ca in routes
            .iter()
            .flat_map(|it| &it.content)
            .flat_map(load::authorities)
        {
            if !loads.sources.contains(ca) {
                loads.sources.push(ca.clone());
            }
        }
        let previous = Previous {
            addresses: &files.addresses,
            router: &loads.router,
            snapshot: &snapshot,
        };
        let read = build::read_only(scope, routes, &previous, loads.findings.clone());
        Some(self.finish_load(read, &mut loads, started))
    }
}

impl Loads {
    /// The changed and the refused files, in the order of a whole load. `None` unless each is a route file only by lying in a directory.
    fn scope(&self, changed: &[PathBuf]) -> Option<Vec<Arc<Path>>> {
        let mut scope = Vec::new();
        for file in changed.iter().map(PathBuf::as_path).chain(self.refused()) {
            let directory = self
                .router
                .routes
                .iter()
                .position(|it| Some(&**it) == file.parent())?;
            let ending = file
                .extension()
                .filter(|it| *it == "yaml" || *it == "yml")?;
            // Of several files with one stem, only one is read.
            let mut twins = ["yaml", "yml", "YAML", "YML"]
                .into_iter()
                .filter(|it| *it != ending);
            let has_twin = twins.any(|it| file.with_extension(it).symlink_metadata().is_ok());
            let is_source = self.sources.iter().any(|it| it == file);
            if is_source || is_nobodys(file) || has_twin || scope.len() == MAX_FILES {
                return None;
            }
            scope.push((directory, file));
        }
        scope.sort_unstable();
        scope.dedup();
        Some(scope.into_iter().map(|(_, file)| file.into()).collect())
    }

    /// `None` unless each is a regular file, or a known one that is gone.
    fn read(&self, scope: &[Arc<Path>], files: &FileRules) -> Option<Vec<LoadedRoutes>> {
        let mut routes = Vec::new();
        for file in scope {
            let is_known =
                || files.by_file(file).is_some() || self.refused().any(|it| it == &**file);
            match file.symlink_metadata() {
                Ok(it) if it.is_file() => routes.push(LoadedRoutes::read(Arc::clone(file))),
                Err(error) if error.kind() == ErrorKind::NotFound && is_known() => {}
                _ => return None,
            }
        }
        Some(routes)
    }

    fn refused(&self) -> impl Iterator<Item = &Path> {
        self.findings.refused_routes.iter().map(|it| &*it.file)
    }
}

/// Files outside `scope` that a rule of `routes` conflicts with. `None` if no file outside has a rule, since the warning that there is
/// none may then come or go.
fn rivals(
    scope: &[Arc<Path>],
    routes: &[LoadedRoutes],
    files: &FileRules,
    mut table: RouteTable,
) -> Option<BTreeSet<PathBuf>> {
    let old = Vec::from_iter(scope.iter().filter_map(|it| files.by_file(it).cloned()));
    for target in old.iter().flat_map(|it| &it.targets) {
        table.remove(&target.host);
    }
    let others = files.replaced(&old, &[]);
    let mut rivals = BTreeSet::new();
    for file in routes.iter().flat_map(|it| &it.content) {
        for rule in &file.routes {
            if let Some(
                FileConflict::Same(it) | FileConflict::Within(it) | FileConflict::Above(it),
            ) = others.conflict(&table, &rule.host, &file.tenant, rule.shared)
            {
                rivals.insert(it.file);
            }
        }
    }
    (others.rules > 0).then_some(rivals)
}
