//! What published checksums look like.

use super::*;

#[test]
fn a_sum_is_found_in_every_way_that_makers_publish_it() {
    let sum = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let other = "0".repeat(64);
    for text in [
        sum.to_owned(),
        format!("{sum}\n"),
        format!("{other}  etcd.zip\n{sum}  etcd.tar.gz\n"),
        format!("{sum} *etcd.tar.gz\r\n"),
        format!("{sum}  ./etcd.tar.gz"),
        format!(
            "-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n{other} *runc.arm64\n{sum} *etcd.tar.gz\n"
        ),
        format!(
            r#"{{"tag_name": "v3", "assets": [{{"name": "etcd.zip", "digest": "sha256:{other}"}}, {{"name": "etcd.tar.gz", "digest": "sha256:{sum}"}}]}}"#
        ),
    ] {
        assert_eq!(sum_of(&text, "etcd.tar.gz").as_deref(), Some(sum), "{text}");
    }
    for text in [
        "",
        "<html>",
        r#"{"message": "Not Found"}"#,
        r#"{"assets": [{"name": "etcd.tar.gz", "digest": null}]}"#,
        &sum[1..],
        &format!("{sum}  other.tar.gz"),
        &format!("{}  etcd.tar.gz", &sum[1..]),
        &format!("{sum}  not-etcd.tar.gz\n"),
    ] {
        assert_eq!(sum_of(text, "etcd.tar.gz"), None, "{text}");
    }
}

#[test]
fn an_image_without_a_manifest_digest_is_locked_by_its_archive() {
    const REFERENCE: &str = "example.org/pause:3";
    let directory = tempfile::tempdir().unwrap();
    let downloads = Downloads::offline(directory.path().to_owned());
    let path = downloads.place(&format!("oci://{REFERENCE}.tar"));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let save = |config: &str, locked: Option<&str>| {
        let manifest =
            format!(r#"[{{"Config": "config.json", "RepoTags": ["{REFERENCE}"], "Layers": []}}]"#);
        let mut archive = tar::Builder::new(File::create(&path).unwrap());
        for (name, text) in [("config.json", config), ("manifest.json", &manifest)] {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            archive
                .append_data(&mut header, name, text.as_bytes())
                .unwrap();
        }
        archive.finish().unwrap();
        runtime.block_on(image::save(
            &downloads,
            REFERENCE,
            Architecture::OWN,
            locked,
        ))
    };
    let (_, digest) = save("{}", None).unwrap();
    save("{}", Some(&digest)).unwrap();
    let error = save("{ }", Some(&digest)).unwrap_err().to_string();
    assert!(error.contains("is not the locked image"), "{error}");
}
