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
