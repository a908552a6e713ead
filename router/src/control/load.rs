//! Reads `router.yaml` and the route files it names.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use config::document::{self, MAX_BYTES};
use config::route::{RouteFile, UpstreamTrust};
use config::router::RouterConfig;
use config::{ConfigError, ConfigErrors};
use daemon::files::{self, Ignored, read_bounded};

/// What the files say, as far as they could be read, and everything that is wrong with them.
#[derive(Debug)]
pub struct LoadedConfig {
    /// `router.yaml`.
    pub file: PathBuf,
    /// Its content; `None` if it was refused. Then route files are read for their mistakes alone.
    pub router: Option<RouterConfig>,
    /// The route files in the order they are named, folders by file name.
    pub routes: Vec<LoadedRoutes>,
    /// What lies beside route files and is not read.
    pub ignored: Vec<Ignored>,
    /// What is wrong with `router.yaml`, and folders that it names and that cannot be read.
    pub errors: Vec<ConfigError>,
}

/// A route file, good or not.
#[derive(Clone, Debug)]
pub struct LoadedRoutes {
    /// The file.
    pub file: Arc<Path>,
    /// Its bytes; none if it cannot be read.
    pub text: Vec<u8>,
    /// What it says, or everything that is wrong with it.
    pub content: Result<RouteFile, ConfigErrors>,
}

/// What somebody should look at in a route file that is not refused for it.
#[derive(Clone, Debug)]
pub(super) struct RouteWarning {
    pub(super) file: Arc<Path>,
    /// It names the file.
    pub(super) text: String,
}

impl RouteWarning {
    pub(super) fn new(file: &Arc<Path>, text: String) -> Self {
        let file = Arc::clone(file);
        Self { file, text }
    }
}

/// Reads all files. One file's errors do not hide another's. Conflicts between files that claim the
/// same host name are checked later, when the snapshot is built.
pub fn load(file: &Path) -> LoadedConfig {
    let mut loaded = LoadedConfig {
        file: file.to_owned(),
        router: None,
        routes: Vec::new(),
        ignored: Vec::new(),
        errors: Vec::new(),
    };
    match files::parse(file, RouterConfig::parse) {
        Err(errors) => {
            loaded.errors = errors.errors().to_vec();
            let named = files::parse(file, |text, file| {
                Ok(RouterConfig::routes_of_refused(text, file))
            });
            loaded.read_routes(&named.unwrap_or_default());
        }
        Ok(router) => {
            loaded.read_routes(&router.routes);
            loaded.router = Some(router);
        }
    }
    loaded
}

impl LoadedConfig {
    /// Every path whose change may change what is loaded: files, and folders for their entries.
    pub fn sources(&self) -> Vec<PathBuf> {
        let mut sources = vec![self.file.clone()];
        if let Some(router) = &self.router {
            sources.extend(router.routes.iter().cloned());
            sources.extend(router.error_pages.iter().map(|it| it.file.clone()));
            sources.extend(router.certificates.iter().map(|it| it.directory.clone()));
        }
        let good = self.routes.iter().flat_map(|file| &file.content);
        sources.extend(good.flat_map(authorities).cloned());
        sources.sort();
        sources.dedup();
        sources
    }

    fn read_routes(&mut self, paths: &[PathBuf]) {
        // A file may be named twice, by itself and by its folder; read twice it would contradict
        // itself.
        let mut seen = HashSet::new();
        for file in self.route_files(paths) {
            if seen.insert(fs::canonicalize(&file).unwrap_or_else(|_| file.clone())) {
                self.routes.push(LoadedRoutes::read(file.into()));
            }
        }
    }

    fn route_files(&mut self, paths: &[PathBuf]) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for path in paths {
            if !path.is_dir() {
                files.push(path.clone());
                continue;
            }
            match files::yaml_files(path) {
                Ok(found) => {
                    files.extend(found.files);
                    self.ignored.extend(found.ignored);
                }
                Err(error) => {
                    let errors = ConfigErrors::unreadable(path, &error);
                    self.errors.extend_from_slice(errors.errors());
                }
            }
        }
        // What is named by itself is read all the same.
        self.ignored
            .retain(|ignored| !paths.contains(&ignored.path));
        files
    }
}

impl LoadedRoutes {
    pub(super) fn read(file: Arc<Path>) -> Self {
        let (text, content) = match read_bounded(&file, MAX_BYTES as u64) {
            Ok(text) => {
                let content = parse(&text, &file);
                (text, content)
            }
            Err(errors) => (Vec::new(), Err(errors)),
        };
        Self {
            file,
            text,
            content,
        }
    }
}

/// Reads the bytes of a route file.
pub(super) fn parse(text: &[u8], file: &Path) -> Result<RouteFile, ConfigErrors> {
    RouteFile::parse(&document::text_of(text, file)?, file)
}

/// The files of authorities that a route file names, each as often as it does.
pub(super) fn authorities(content: &RouteFile) -> impl Iterator<Item = &PathBuf> {
    content.upstreams.iter().filter_map(|upstream| {
        match upstream.tls.as_ref().map(|tls| &tls.trust) {
            Some(UpstreamTrust::Ca(file)) => Some(file),
            _ => None,
        }
    })
}
