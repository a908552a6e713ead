//! Bundles of official releases, with mirrors in place of their makers' servers. What is in the files is small and made up.

use std::collections::HashSet;
use std::fs;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use aws_lc_rs::digest::{SHA256, digest};
use harness::cluster::images::Image;
use harness::cluster::makers::{Makers, Stock};
use harness::cluster::{bundle, parts};
use harness::program;
use harness::servers::backend::{Backend, Conversation};
use harness::tool::{Output, Tool};
use serde_json::Value;

const KUBERNETES: &str = "1.37.2";
const TEMPLATE: &str = include_str!("../../src/bin/ingress/nginx.ingress.tmpl");

/// The mirrors, and a folder with the provisioner and what is installed with it.
struct Scene {
    folder: tempfile::TempDir,
    makers: Makers,
}

/// What passes for a program of this machine: some 100 kB that are hard to compress.
fn made_up(name: &str) -> Vec<u8> {
    let mut bytes = fs::read("/proc/self/exe").unwrap()[..64].to_vec();
    while bytes.len() < 100_000 {
        let next = digest(&SHA256, &bytes[bytes.len() - 32..]);
        bytes.extend(next.as_ref());
        bytes.extend(name.as_bytes());
    }
    bytes
}

fn with_template(name: &str, template: &str) -> Image {
    Image::new(name, &[]).file("/nginx.ingress.tmpl", template, 0o644)
}

fn provisioner(folder: &Path, arguments: &[&str]) -> Output {
    Tool::new(&folder.join("bin/provisioner").to_string_lossy())
        .args(arguments)
        .folder(folder)
        .environment("SSL_CERT_FILE", &folder.join("ca.pem").to_string_lossy())
        .run()
        .unwrap()
}

impl Scene {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("bin")).unwrap();
        for name in ["provisioner", "provisioner-agent", "nodeguard", "router"] {
            let place = folder.path().join("bin").join(name);
            if name.starts_with("provisioner") {
                fs::copy(program::binary(name).unwrap(), place).unwrap();
            } else {
                fs::write(place, made_up(name)).unwrap();
            }
        }
        let list = provisioner(folder.path(), &["bundle", "list", KUBERNETES, "--json"]);
        let definitions = format!("gateway-api-{}/standard-install.yaml", parts::GATEWAY_API);
        let stock = Stock {
            program: &|item| match item {
                // The provisioner knows its checksum.
                "manifests/gateway-api.yaml" => Ok(fs::read(parts::downloaded(&definitions)?)?),
                _ => Ok(made_up(item)),
            },
            image: &|item, file| with_template(item, TEMPLATE).save(file),
        };
        let list = serde_json::from_str(&list.stdout).unwrap();
        let makers = Makers::start(folder.path(), &list, &stock).unwrap();
        let newest = makers.file("https://dl.k8s.io/release/stable-1.37.txt");
        fs::write(newest, format!("v{KUBERNETES}")).unwrap();
        Self { folder, makers }
    }

    fn at(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn provisioner(&self, arguments: &[&str]) -> Output {
        provisioner(self.folder.path(), arguments)
    }

    /// Makes a bundle of what the mirrors have.
    fn create(&self, files: &str, output: &str) -> Output {
        self.create_with(&["--kubernetes=1.37"], files, output)
    }

    fn create_with(&self, flags: &[&str], files: &str, output: &str) -> Output {
        let mirrors = self.makers.arguments(files);
        let mut line = [&["bundle", "create"], flags].concat();
        line.extend(["--downloads=downloads", "--output", output]);
        line.extend(mirrors.iter().map(String::as_str));
        self.provisioner(&line)
    }
}

fn well(output: &Output) {
    assert!(output.status.success(), "{}", output.stderr);
}

#[test]
fn the_list_takes_the_versions_that_bundles_are_made_of() {
    let provisioner = program::binary("provisioner").unwrap();
    let list = |version: &[&str]| {
        let list = Tool::new(&provisioner.to_string_lossy()).args(["bundle", "list"]);
        list.args(version).run().unwrap()
    };
    for (version, shown) in [
        (&[][..], "1.37.3"),
        (&["1.36"], "1.36.x"),
        (&["1.38.1"], "1.38.1"),
    ] {
        let table = list(version);
        well(&table);
        let address = format!("https://dl.k8s.io/release/v{shown}/");
        assert!(table.stdout.contains(&address), "{}", table.stdout);
    }
    for wrong in ["1", "1.", "1.+37", "1.037", "2.37", "2.37.0", "1.37.2.1"] {
        let refused = list(&[wrong]);
        assert_eq!(refused.status.code(), Some(2), "{wrong}");
        assert!(refused.stderr.contains("such as 1.34 or 1.34.3"), "{wrong}");
    }
    assert!(list(&["1.31"]).stderr.contains("1.32 and newer"));
}

#[test]
fn a_bundle_is_made_of_official_releases_and_again_without_them() {
    let scene = Scene::new();
    let files = scene.makers.files();
    well(&scene.create(&files, "one.tar"));
    let found = scene.provisioner(&["bundle", "verify", "one.tar", "--json"]);
    well(&found);
    let found: Value = serde_json::from_str(&found.stdout).unwrap();
    assert_eq!(found["versions"]["kubernetes"], KUBERNETES);
    let mut items = found["items"].as_array().unwrap().iter();
    assert!(items.clone().any(|it| it["name"] == "provisioner-agent"));
    let pause = items.find(|it| it["name"] == "images/pause.tar").unwrap();
    let image = pause["image"].as_str().unwrap();
    assert!(image.starts_with("registry.k8s.io/pause:"), "{image}");

    // A machine without a network gets the folder, and makes the same.
    let line = ["bundle", "create", "--kubernetes=1.37", "--from=downloads"];
    well(&scene.provisioner(&[&line[..], &["--output=two.tar"]].concat()));
    let one = fs::read(scene.at("one.tar")).unwrap();
    assert!(one == fs::read(scene.at("two.tar")).unwrap());

    // What is whole is not asked for again, and what is half there goes on where it ended.
    let address = scene.makers.address_of("runc");
    let (_, path) = address.split_once("://").unwrap();
    let runc = scene.at("downloads").join(path);
    let bytes = fs::read(&runc).unwrap();
    fs::remove_file(&runc).unwrap();
    let part = runc.with_file_name(format!("{}.part", path.rsplit('/').next().unwrap()));
    fs::write(part, &bytes[..60_000]).unwrap();
    let log = scene.at("access.log");
    fs::write(&log, "").unwrap();
    well(&scene.create_with(&["--locked"], &files, "three.tar"));
    let log = fs::read_to_string(log).unwrap().to_lowercase();
    let of_files = log
        .lines()
        .filter(|it| !it.contains("sha256") && !it.contains(".txt"));
    let of_files: Vec<&str> = of_files.collect();
    assert_eq!(of_files.len(), 1, "{log}");
    let rest = format!("http/1.1\" 206 {}", bytes.len() - 60_000);
    assert!(of_files[0].contains(&rest), "{log}");
    assert!(one == fs::read(scene.at("three.tar")).unwrap());
}

#[test]
fn each_run_takes_the_newest_patch_and_keeps_overrides_and_a_locked_one_repeats() {
    let scene = Scene::new();
    let files = scene.makers.files();
    let versions = |flags: &[&str], output: &str| {
        well(&scene.create_with(flags, &files, output));
        let found = scene
            .provisioner(&["bundle", "verify", output, "--json"])
            .stdout;
        serde_json::from_str::<Value>(&found).unwrap()["versions"].take()
    };
    let first = versions(&["--kubernetes=1.37", "--with=traefik=none"], "first.tar");
    assert!(
        first["traefik"].is_null() && first["gateway-api"].is_string(),
        "{first}"
    );
    fs::copy(scene.at("bundle.lock"), scene.at("first.lock")).unwrap();

    // The next patch of runc is skipped, and DNS gets a rebuild of its tag.
    let old = first["runc"].as_str().unwrap();
    let (minor, patch) = old.rsplit_once('.').unwrap();
    let new = format!("{minor}.{}", patch.parse::<u16>().unwrap() + 2);
    let directory = |version: &str| {
        scene
            .makers
            .file(&scene.makers.address_of("runc").replace(old, version))
            .with_file_name("")
    };
    Tool::new("cp")
        .args(["-r"])
        .args([directory(old), directory(&new)])
        .succeed()
        .unwrap();
    Image::new("dns", &["rebuilt"])
        .save(&scene.at("rebuilt.tar"))
        .unwrap();
    let reference = format!(
        "registry.k8s.io/coredns/coredns:v{}",
        first["coredns"].as_str().unwrap()
    );
    scene
        .makers
        .push(&reference, &scene.at("rebuilt.tar"))
        .unwrap();

    let second = versions(&[], "second.tar");
    assert!(
        second["runc"] == new && second["traefik"].is_null() && second["kubernetes"] == KUBERNETES,
        "{second}"
    );
    let dns = |name| bundle::describe(&scene.at(name), "images/dns.tar").unwrap()["sha256"].take();
    assert_ne!(dns("first.tar"), dns("second.tar"));
    assert_eq!(
        versions(&[&format!("--with=runc={old}")], "pinned.tar")["runc"],
        old
    );
    assert_eq!(versions(&[], "still-pinned.tar")["runc"], old);

    versions(&["--locked", "--lock=first.lock"], "again.tar");
    assert!(fs::read(scene.at("first.tar")).unwrap() == fs::read(scene.at("again.tar")).unwrap());
    let other = if cfg!(target_arch = "aarch64") {
        "--arch=amd64"
    } else {
        "--arch=arm64"
    };
    assert!(
        scene
            .create_with(&[other], &files, "other.tar")
            .stderr
            .contains("--binaries")
    );
}

#[test]
fn a_default_bundle_needs_no_api_and_says_what_has_not_run() {
    let scene = Scene::new();
    let files = scene.makers.files();
    let publish = |version: &str, template: &str| {
        let image = scene.at("image.tar");
        with_template("f5", template).save(&image).unwrap();
        let reference = format!("docker.io/nginx/nginx-ingress:{version}");
        scene.makers.push(&reference, &image).unwrap();
    };
    let unusable = TEMPLATE.replace(" Host $host;", " Host {{$vhost}};");
    let conditional = " Host {{if $vhost}}{{$vhost}}{{else}}$host{{end}};";
    publish("5.8.3", &TEMPLATE.replace(" Host $host;", conditional));
    publish("5.9.0", &unusable);
    let output = scene.create(&files, "default.tar");
    well(&output);
    assert!(
        !fs::read_to_string(scene.at("access.log"))
            .unwrap()
            .contains("api.github.com")
    );
    assert!(
        !output.stdout.contains("ingress-nginx"),
        "{}",
        output.stdout
    );
    for warning in [
        "nginx-ingress 5.8.3 (5.8.2 has run)",
        "gets no more patches, because 5.9.0 is released",
    ] {
        assert!(output.stderr.contains(warning), "{}", output.stderr);
    }
    for (choice, reason) in [
        (
            "--with=nginx-ingress=5.9",
            "has `proxy_set_header Host {{$vhost}}`",
        ),
        ("--with=traefik=3.8.0", "needs the Gateway API 1.6.1"),
    ] {
        let output = scene.create_with(&[choice], &files, "rejected.tar");
        assert!(output.stderr.contains(reason), "{}", output.stderr);
        assert!(!scene.at("rejected.tar").exists());
    }

    for version in ["5.8.2", "5.8.3"] {
        publish(version, &unusable);
    }
    for version in ["5.7.0", "5.7.1"] {
        publish(version, TEMPLATE);
    }
    harness::folder::remove(scene.at("downloads")).unwrap();
    let output = scene.create(&files, "older.tar");
    well(&output);
    for warning in [
        "nginx-ingress 5.8.3 cannot be used",
        "nginx-ingress 5.7.1 lacks NGINX's security fixes of November",
        "goes back from 5.8.3",
    ] {
        assert!(output.stderr.contains(warning), "{}", output.stderr);
    }
}

#[test]
fn a_refusal_is_not_taken_for_a_missing_patch() {
    let scene = Scene::new();
    let address = scene.makers.address.port(80);
    let _refusing = Backend::start(address, |conversation| {
        conversation.request()?;
        conversation
            .send("HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
    })
    .unwrap();
    let output = scene.create_with(
        &["--kubernetes", KUBERNETES],
        &format!("http://{address}"),
        "bundle.tar",
    );
    assert!(
        output
            .stderr
            .contains("cannot look for the newest patch of"),
        "{}",
        output.stderr
    );
}

/// Sends some of a file and hangs up.
fn cut(folder: &Path, conversation: &mut Conversation) -> std::io::Result<()> {
    const MOST: usize = 40_000;
    let Some(request) = conversation.request()? else {
        return Ok(());
    };
    let request = String::from_utf8_lossy(&request).into_owned();
    let path = request.split(' ').nth(1).unwrap_or_default();
    let Ok(bytes) = fs::read(folder.join(path.trim_start_matches('/'))) else {
        return conversation
            .send("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    };
    let range = request.to_lowercase();
    let range = range.split_once("range: bytes=").map(|(_, range)| range);
    let from = range.and_then(|it| it.split('-').next()?.parse().ok());
    let rest = &bytes[from.unwrap_or(0)..];
    let mut answer = match from {
        None => "HTTP/1.1 200 OK\r\n".to_owned(),
        Some(from) => format!(
            "HTTP/1.1 206 Partial Content\r\nContent-Range: bytes {from}-{}/{}\r\n",
            bytes.len() - 1,
            bytes.len()
        ),
    };
    answer += &format!(
        "Content-Length: {}\r\nConnection: close\r\n\r\n",
        rest.len()
    );
    let mut answer = answer.into_bytes();
    answer.write_all(&rest[..rest.len().min(MOST)])?;
    conversation.send(answer)
}

#[test]
fn a_line_that_is_cut_again_and_again_is_enough() {
    let scene = Scene::new();
    let folder = scene.at("files");
    let address = scene.makers.address.port(80);
    let line = Backend::start(address, move |it| cut(&folder, it)).unwrap();
    well(&scene.create(&format!("http://{address}"), "bundle.tar"));
    well(&scene.provisioner(&["bundle", "verify", "bundle.tar"]));
    assert!(line.count("range: bytes=40000-") > 0, "nothing was cut");
}

/// In front of the registry: wants a token, and refuses each kind of request once.
fn unreliable(
    registry: SocketAddr,
    ca: &Path,
    refused: &Mutex<HashSet<&str>>,
    conversation: &mut Conversation,
) -> std::io::Result<()> {
    let Some(request) = conversation.request()? else {
        return Ok(());
    };
    let request = String::from_utf8_lossy(&request).to_lowercase();
    let path = request.split(' ').nth(1).unwrap_or_default();
    let header = |name: &str| request.lines().find(|it| it.starts_with(name));
    let response = |status: &str, body: &str| {
        format!(
            "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
            body.len()
        )
    };
    let limit = r#"{"errors": [{"code": "TOOMANYREQUESTS"}]}"#;
    for (kind, status, body) in [
        ("/token", "503 Service Unavailable", ""),
        ("/manifests/3", "429 Too Many Requests", limit),
        ("/manifests/sha256", "502 Bad Gateway", ""),
        ("/blobs/", "429 Too Many Requests", ""),
    ] {
        if path.contains(kind) && refused.lock().unwrap().insert(kind) {
            return conversation.send(response(status, body));
        }
    }
    if path.starts_with("/token") {
        return conversation.send(response("200 OK", r#"{"token": "t"}"#));
    }
    if header("authorization: bearer t").is_none() {
        let own = header("host: ").unwrap().trim_start_matches("host: ");
        let challenge =
            format!("401 Unauthorized\r\nWWW-Authenticate: Bearer realm=\"http://{own}/token\"");
        return conversation.send(response(&challenge, ""));
    }
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--include",
        "--http1.1",
        "--noproxy",
        "*",
        "-H",
        "Connection: close",
        "--cacert",
    ])
    .arg(ca);
    for line in ["accept: ", "range: "].into_iter().filter_map(header) {
        curl.args(["-H", line]);
    }
    conversation.send(
        curl.arg(format!("https://{registry}{path}"))
            .output()?
            .stdout,
    )
}

#[test]
fn images_are_retried_resumed_and_kept_like_files() {
    let scene = Scene::new();
    let (address, registry) = (
        scene.makers.address.port(80),
        scene.makers.address.port(5000),
    );
    let (ca, refused) = (scene.at("ca.pem"), Mutex::default());
    let front = Backend::start(address, move |it| unreliable(registry, &ca, &refused, it)).unwrap();
    let create = |output: &str| {
        let mut mirrors = scene.makers.arguments(&scene.makers.files());
        mirrors.push(format!(
            "--mirror=registry.k8s.io=http://{address}/mirrored"
        ));
        let mut line = vec![
            "bundle",
            "create",
            if output == "one.tar" {
                "--kubernetes=1.37"
            } else {
                "--locked"
            },
            "--downloads=downloads",
            "--output",
            output,
        ];
        line.extend(mirrors.iter().map(String::as_str));
        well(&scene.provisioner(&line));
        fs::read(scene.at(output)).unwrap()
    };
    let first = create("one.tar");

    let requests = front.connections();
    assert!(create("two.tar") == first);
    assert_eq!(
        front.connections(),
        requests,
        "a saved image was requested again"
    );

    // Interrupted between the last byte of each layer and its rename.
    let saved = fs::read_dir(scene.at("downloads/registry.k8s.io")).unwrap();
    let mut saved = saved.map(|it| it.unwrap().path());
    let pause = saved.find(|it| it.is_file()).unwrap();
    let parts = pause.with_extension("parts");
    fs::create_dir(&parts).unwrap();
    for entry in tar::Archive::new(fs::File::open(&pause).unwrap())
        .entries()
        .unwrap()
    {
        let mut entry = entry.unwrap();
        let name = entry.path().unwrap().file_name().unwrap().to_owned();
        entry
            .unpack(parts.join(name).with_extension("part"))
            .unwrap();
    }
    fs::remove_file(pause).unwrap();
    let blobs = front.count("/blobs/");
    assert!(create("three.tar") == first);
    assert_eq!(
        front.count("/blobs/"),
        blobs,
        "a whole layer was requested again"
    );
}

#[test]
fn what_is_missing_or_another_file_is_named_and_makes_no_bundle() {
    let scene = Scene::new();
    let files = scene.makers.files();
    let address = scene.makers.address_of("runc");
    let (_, name) = address.rsplit_once('/').unwrap();
    let path = scene.makers.file(address);
    let good = fs::read(&path).unwrap();

    fs::write(&path, made_up("another")).unwrap();
    let output = scene.create(&files, "bundle.tar");
    assert_eq!(output.status.code(), Some(1));
    let said = "checksum mismatch";
    assert!(output.stderr.contains(said), "{}", output.stderr);
    assert!(output.stderr.contains(name), "{}", output.stderr);

    fs::remove_file(&path).unwrap();
    let output = scene.create(&files, "bundle.tar");
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stderr.contains("404 Not Found"), "{}", output.stderr);
    assert!(output.stderr.contains(name), "{}", output.stderr);
    assert!(!scene.at("bundle.tar").exists());

    // Once it is there again, nothing keeps the bundle.
    fs::write(&path, good).unwrap();
    well(&scene.create(&files, "bundle.tar"));
}
