//! Images, written without any container engine: both `docker load` and `ctr images import` take them.
//!
//! Each is a docker-archive: a manifest, the configuration, and one layer.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::json;
use tar::{Builder, EntryType, Header};

use crate::cluster::parts::{self, Parts, Release};
use crate::cluster::{libraries, sha256};
use crate::folder::Folder;
use crate::program;
use crate::tool::Tool;

/// Holds a pod's namespaces, and reaps what its containers leave.
const PAUSE: &str = "trap 'exit 0' TERM INT; while :; do sleep 86400 & wait $!; done";

/// Answers with the name of its pod. Process 1 has no signal handlers by default, and a pod whose process 1 ignores SIGTERM
/// costs every drain its 30 seconds of grace. `/cgi-bin/scheme` tells how the client came, as the application hears it.
/// `/cgi-bin/forwarded` lists `Connection` and all `X-` headers.
const SERVE: &str = "#!/bin/sh
trap 'exit 0' TERM INT
mkdir -p /www/cgi-bin
printf '#!/bin/sh\nprintf \"Content-Type: text/plain\\r\\n\\r\\n$HTTP_X_FORWARDED_PROTO\"' >/www/cgi-bin/scheme
printf '#!/bin/sh\nprintf \"Content-Type: text/plain\\r\\n\\r\\n\"; env | grep -e ^HTTP_X_ -e ^HTTP_CONNECTION' >/www/cgi-bin/forwarded
chmod 755 /www/cgi-bin/scheme /www/cgi-bin/forwarded
hostname >/www/index.html
echo ok >/www/healthz
httpd -f -v -p \"${PORT:-80}\" -h /www &
wait
";

/// NGINX's workers are nobody, unless its first process is somebody already.
const USERS: &str = "root:x:0:0:root:/:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n";
const GROUPS: &str = "root:x:0:\nnobody:x:65534:\nnogroup:x:65534:\n";

/// What becomes a file, a folder or a link of an image.
#[derive(Clone, Debug)]
enum Content {
    Folder,
    Bytes(Vec<u8>),
    Copy(PathBuf),
    Link(String),
}

/// An image that is not written yet.
#[derive(Clone, Debug)]
pub struct Image {
    name: String,
    /// What a pod's `args` are handed to; nothing if they are the whole command.
    entry: Vec<String>,
    command: Vec<String>,
    // Sorted, so that a folder comes before what is in it.
    content: BTreeMap<String, (Content, u32)>,
}

impl Image {
    /// One with nothing in it but two users; the name is `REPOSITORY:TAG`.
    #[must_use]
    pub fn new(name: &str, command: &[&str]) -> Self {
        let empty = Self {
            name: name.to_owned(),
            entry: Vec::new(),
            command: command.iter().map(|&it| it.to_owned()).collect(),
            content: BTreeMap::new(),
        };
        empty
            .folder("/run", 0o755)
            .folder("/tmp", 0o1777)
            .file("/etc/passwd", USERS, 0o644)
            .file("/etc/group", GROUPS, 0o644)
    }

    /// The same by another name.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    /// By which name a pod asks for it.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// What every pod of Kubernetes begins with.
    ///
    /// # Errors
    /// If the busybox of `parts` does not run.
    pub fn pause(parts: &Parts) -> Result<Self> {
        Self::new("gatehouse.test/pause:1", &["/bin/sh", "-c", PAUSE]).busybox(parts)
    }

    /// A web server on port 80 (or `PORT`) with a shell and everything else that busybox has.
    ///
    /// # Errors
    /// If the busybox of `parts` does not run.
    pub fn web(parts: &Parts) -> Result<Self> {
        let image = Self::new("gatehouse.test/web:1", &["/bin/serve"]).busybox(parts)?;
        Ok(image.file("/bin/serve", SERVE, 0o755))
    }

    /// conda-forge's `CoreDNS`.
    ///
    /// # Errors
    /// If it has not been downloaded.
    pub fn dns(parts: &Parts) -> Result<Self> {
        let image = Self::new("gatehouse.test/dns:1", &[]);
        let mut image = image.program(parts, &parts::coredns()?, "/coredns")?;
        image.entry.push("/coredns".to_owned());
        Ok(image)
    }

    /// conda-forge's Traefik. The official image's entry point also passes flags to it.
    ///
    /// # Errors
    /// If it has not been downloaded.
    pub fn traefik(parts: &Parts) -> Result<Self> {
        let binary = parts::downloaded(&format!("traefik-{}/traefik", parts::TRAEFIK))?;
        let mut image =
            Self::new("gatehouse.test/traefik:1", &[]).program(parts, &binary, "/traefik")?;
        image.entry.push("/traefik".to_owned());
        Ok(image)
    }

    /// The double of ingress-nginx, with Debian's NGINX.
    ///
    /// # Errors
    /// If it has not been built.
    pub fn ingress(parts: &Parts) -> Result<Self> {
        const CONTROLLER: &str = "/nginx-ingress-controller";
        Self::new("gatehouse.test/ingress:1", &[CONTROLLER])
            .controller(parts, CONTROLLER)
            .map(|it| it.link("/wait-shutdown", CONTROLLER))
    }

    /// The same program as the double of F5's controller.
    ///
    /// # Errors
    /// If it has not been built.
    pub fn ingress_f5(parts: &Parts) -> Result<Self> {
        const CONTROLLER: &str = "/nginx-ingress";
        let mut image = Self::new("gatehouse.test/ingress-f5:1", &[]);
        image.entry.push(CONTROLLER.to_owned());
        let template = include_str!("../bin/ingress/nginx.ingress.tmpl");
        let image = image.file("/nginx.ingress.tmpl", template, 0o644);
        image
            .controller(parts, CONTROLLER)?
            .with_newer_nginx(parts)
            .busybox(parts)
    }

    /// Replaces NGINX with one that has `http2 on`, as the current releases of both controllers do.
    #[must_use]
    pub fn with_newer_nginx(mut self, parts: &Parts) -> Self {
        let usr = parts.root(Release::Stable).with_file_name("nginx/usr");
        let libraries = [
            "c.so.6",
            "m.so.6",
            "ssl.so.3",
            "crypto.so.3",
            "crypt.so.1",
            "pcre2-8.so.0",
            "z.so.1",
            "zstd.so.1",
        ]
        .map(|it| format!("/lib/x86_64-linux-gnu/lib{it}"));
        let others = [
            "/usr/sbin/nginx",
            "/usr/lib/nginx/modules/ngx_stream_module.so",
            "/lib64/ld-linux-x86-64.so.2",
        ];
        for path in libraries.iter().map(String::as_str).chain(others) {
            self = self.add(
                path,
                Content::Copy(usr.join(&path.trim_start_matches("/usr")[1..])),
                0o755,
            );
        }
        self
    }

    fn controller(self, parts: &Parts, path: &str) -> Result<Self> {
        let nginx = parts.file(Release::Stable, "/usr/sbin/nginx")?;
        let stream = "/usr/lib/nginx/modules/ngx_stream_module.so";
        self.add(
            stream,
            Content::Copy(parts.file(Release::Stable, stream)?),
            0o644,
        )
        .program(parts, &nginx, "/usr/sbin/nginx")?
        .program(parts, &program::binary("ingress")?, path)
    }

    /// What Linkerd's double installs.
    ///
    /// # Errors
    /// If it has not been built.
    pub fn linkerd_controller(parts: &Parts) -> Result<Self> {
        let mut image = Self::new("gatehouse.test/linkerd-controller:1", &[]);
        image.entry.push("/linkerd".to_owned());
        image.program(parts, &program::binary("linkerd")?, "/linkerd")
    }

    /// The proxy that it adds to pods, which does nothing.
    ///
    /// # Errors
    /// If the busybox of `parts` does not run.
    pub fn linkerd_proxy(parts: &Parts) -> Result<Self> {
        let command = &["/bin/sh", "-c", PAUSE];
        Self::new("gatehouse.test/linkerd-proxy:1", command).busybox(parts)
    }

    /// A webhook that refuses everything.
    ///
    /// # Errors
    /// If it has not been built.
    pub fn webhook(parts: &Parts) -> Result<Self> {
        let image = Self::new("gatehouse.test/webhook:1", &["/webhook"]);
        image.program(parts, &program::binary("webhook")?, "/webhook")
    }

    /// Debian's PostgreSQL, with its data in `/data`.
    ///
    /// # Errors
    /// If it has not been downloaded.
    pub fn postgres(parts: &Parts) -> Result<Self> {
        const HOME: &str = "/usr/lib/postgresql/15";
        const START: &str = "[ -d /data/pg ] || { rm -rf /data/new && initdb -kU postgres /data/new && mv /data/new /data/pg && sync /data; }
            chmod 700 /data/pg; rm -f /data/pg/postmaster.pid; exec postgres -D /data/pg -k /tmp -c jit=off";
        let root = parts::downloaded("postgres-15")?;
        let mut image =
            Self::new("gatehouse.test/postgres:1", &["/bin/sh", "-c", START]).busybox(parts)?;
        for name in ["postgres", "initdb", "psql", "pgbench", "pg_amcheck"] {
            let path = format!("{HOME}/bin/{name}");
            image = image
                .program(parts, &root.join(&path[1..]), &path)?
                .link(&format!("/usr/bin/{name}"), &path);
        }
        let find = Tool::new("find")
            .args(["usr/share/postgresql/15", "-type", "f"])
            .folder(&root);
        let modules =
            ["plpgsql", "dict_snowball", "amcheck"].map(|it| format!("{HOME}/lib/{it}.so"));
        for path in find
            .succeed()?
            .lines()
            .map(|it| format!("/{it}"))
            .chain(modules)
        {
            image = image.add(&path, Content::Copy(root.join(&path[1..])), 0o644);
        }
        Ok(image.folder("/usr/share/zoneinfo", 0o755))
    }

    /// Adds busybox under all its names.
    fn busybox(mut self, parts: &Parts) -> Result<Self> {
        let program = parts.file(Release::Stable, "/bin/busybox")?;
        let names = Tool::new(&program.to_string_lossy())
            .args(["--list"])
            .succeed()?;
        for name in names.lines() {
            self = self.link(&format!("/bin/{name}"), "busybox");
        }
        Ok(self.add("/bin/busybox", Content::Copy(program), 0o755))
    }

    /// Adds a program with its libraries, without what a debugger needs.
    ///
    /// # Errors
    /// If one of them is missing.
    pub fn program(mut self, parts: &Parts, source: &Path, path: &str) -> Result<Self> {
        for (inside, here) in libraries::of(source, parts)? {
            self = self.add(&inside, Content::Copy(here), 0o755);
        }
        let folder = Folder::new("strip")?;
        let stripped = folder.path().join("program");
        let strip = Tool::new("strip").args(["-o"]).args([&stripped, source]);
        // What was stripped by others may be more than it can read.
        let content = match strip.run()?.status.success() {
            true => Content::Bytes(fs::read(stripped)?),
            false => Content::Copy(source.to_owned()),
        };
        Ok(self.add(path, content, 0o755))
    }

    /// Adds a file.
    #[must_use]
    pub fn file(self, path: &str, text: &str, mode: u32) -> Self {
        self.add(path, Content::Bytes(text.into()), mode)
    }

    /// Adds a symlink.
    #[must_use]
    pub fn link(self, path: &str, target: &str) -> Self {
        self.add(path, Content::Link(target.to_owned()), 0o777)
    }

    /// Adds an empty folder.
    #[must_use]
    pub fn folder(self, path: &str, mode: u32) -> Self {
        self.add(path, Content::Folder, mode)
    }

    /// With the folders that lead there.
    fn add(mut self, path: &str, content: Content, mode: u32) -> Self {
        for parent in Path::new(path).ancestors().skip(1) {
            if parent != Path::new("/") {
                let parent = parent.to_string_lossy().into_owned();
                self.content
                    .entry(parent)
                    .or_insert((Content::Folder, 0o755));
            }
        }
        self.content.insert(path.to_owned(), (content, mode));
        self
    }

    /// Writes it as a file that container engines load.
    ///
    /// # Errors
    /// If something of it cannot be read, or the file not be written.
    pub fn save(&self, path: &Path) -> Result<()> {
        let layer = self.layer()?;
        let config = json!({
            "architecture": "amd64",
            "os": "linux",
            "config": {"Entrypoint": self.entry, "Cmd": self.command, "Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin"], "WorkingDir": "/"},
            "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", sha256(&layer))]},
            "history": [{"created_by": "gatehouse"}],
        });
        let config = serde_json::to_vec(&config)?;
        let name = format!("{}.json", sha256(&config));
        let manifest =
            json!([{"Config": name, "RepoTags": [self.name], "Layers": ["layer/layer.tar"]}]);
        let file = File::create(path).with_context(|| format!("write {}", path.display()))?;
        let mut archive = Builder::new(BufWriter::new(file));
        for (name, bytes) in [
            (name.as_str(), &config),
            ("layer/layer.tar", &layer),
            ("manifest.json", &serde_json::to_vec(&manifest)?),
        ] {
            archive.append_data(
                &mut header(EntryType::Regular, 0o644, bytes.len()),
                name,
                bytes.as_slice(),
            )?;
        }
        archive.into_inner()?.flush()?;
        Ok(())
    }

    fn layer(&self) -> Result<Vec<u8>> {
        let mut archive = Builder::new(Vec::new());
        for (path, (content, mode)) in &self.content {
            let name = path.trim_start_matches('/');
            match content {
                Content::Folder => {
                    archive.append_data(
                        &mut header(EntryType::Directory, *mode, 0),
                        name,
                        &[][..],
                    )?;
                }
                Content::Link(target) => {
                    archive.append_link(&mut header(EntryType::Symlink, *mode, 0), name, target)?;
                }
                Content::Bytes(bytes) => {
                    archive.append_data(
                        &mut header(EntryType::Regular, *mode, bytes.len()),
                        name,
                        bytes.as_slice(),
                    )?;
                }
                Content::Copy(source) => {
                    let bytes =
                        fs::read(source).with_context(|| format!("read {}", source.display()))?;
                    archive.append_data(
                        &mut header(EntryType::Regular, *mode, bytes.len()),
                        name,
                        bytes.as_slice(),
                    )?;
                }
            }
        }
        Ok(archive.into_inner()?)
    }
}

/// Everything is root's and has no time, so that the same content is the same image.
fn header(kind: EntryType, mode: u32, size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size as u64);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}
