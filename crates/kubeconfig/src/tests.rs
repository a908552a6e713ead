//! Adding and removing an entry changes nothing else, in the content of a kubeconfig or in its file.

use proptest::prelude::*;
use serde_json::json;
use tempfile::TempDir;

use super::*;

const OTHERS: &str = "apiVersion: v1
kind: Config
# A comment.
current-context: '123'
preferences: {}
clusters:
- name: '123'
  cluster: {server: 'https://a.example', insecure-skip-tls-verify: yes, extensions: [{name: x, extension: {mode: 0755, text: 'on'}}]}
users: null
contexts:
- {name: '123', context: {cluster: '123', user: 'no'}}
- {name: shop, context: {cluster: old, namespace: web}}
";

fn entry() -> Entry {
    Entry {
        name: "shop".to_owned(),
        cluster: json!({"server": "https://b.example"}),
        user_name: "shop".to_owned(),
        namespace: None,
        user: json!({"exec": {"args": ["--", "a: \"b\""]}}),
    }
}

fn files_with<const N: usize>(contents: [impl AsRef<[u8]>; N]) -> (TempDir, [PathBuf; N]) {
    let directory = tempfile::tempdir().unwrap();
    let paths = std::array::from_fn(|index| {
        let path = directory.path().join(index.to_string());
        fs::write(&path, &contents[index]).unwrap();
        path
    });
    (directory, paths)
}

fn text_of(file: &Path) -> String {
    fs::read_to_string(file).unwrap()
}

fn with_entry(text: &str) -> String {
    let mut config = parse(text).unwrap();
    insert(&mut config, &entry());
    config.to_yaml().unwrap()
}

#[test]
fn the_users_own_keys_of_a_cluster_stay_unless_kubectl_would_refuse_them() {
    let own = "clusters: [{name: shop, cluster: {server: old, insecure-skip-tls-verify: true, proxy-url: p, tls-server-name: n, certificate-authority: f, certificate-authority-data: old}}]";
    for (ca, expected) in [
        (None, "certificate-authority:"),
        (Some("new"), "certificate-authority-data:"),
    ] {
        let mut entry = entry();
        if let Some(ca) = ca {
            entry.cluster[CA_KEY] = json!(ca);
        }
        let mut config = parse(own).unwrap();
        insert(&mut config, &entry);
        let text = config.to_yaml().unwrap();
        assert!(
            ["proxy-url", "tls-server-name", expected]
                .iter()
                .all(|it| text.contains(it)),
            "{text}"
        );
        assert!(
            text.matches("certificate-authority").count() == 1
                && !text.contains("old")
                && !text.contains("insecure"),
            "{text}"
        );
    }
}

#[test]
fn an_empty_file_and_a_large_one_are_read() {
    for text in ["", "# Nothing yet.\n", "---\n"] {
        assert_eq!(parse(text).unwrap(), YamlMapping::default());
    }
    let user = format!(
        "- {{name: a, user: {{client-key-data: {}}}}}\n",
        "A".repeat(4000)
    );
    let (_directory, [file]) = files_with([format!("users:\n{}", user.repeat(300))]);
    assert_eq!(items(&load(&file).unwrap(), "users").len(), 300);
}

#[test]
fn other_entries_survive_however_the_file_was_saved() {
    let windows = format!("\u{feff}{}", OTHERS.replace('\n', "\r\n"));
    let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
    let separated = format!("---\n{OTHERS}---\n# The end.\n");
    let (rest, _) = OTHERS.split_once("- {name: shop").unwrap();
    let rest = rest
        .replace("null", "[]")
        .replace("context: '123'", "context: ''");
    for bytes in [
        OTHERS.as_bytes(),
        windows.as_bytes(),
        &utf16,
        separated.as_bytes(),
    ] {
        let (_directory, paths) = files_with([bytes]);
        add_to(&paths, &entry()).unwrap();
        let added = load(&paths[0]).unwrap();
        let user = json!({"name": "shop", "user": entry().user});
        assert_eq!(items(&added, "users"), [YamlNode::from(&user)]);
        let context = parse("{name: shop, context: {cluster: shop, namespace: web, user: shop}}");
        assert_eq!(
            items(&added, "contexts")[1],
            YamlNode::Mapping(context.unwrap())
        );
        remove_from(&paths, "shop").unwrap();
        assert_eq!(load(&paths[0]).unwrap(), parse(&rest).unwrap());
    }
}

#[test]
fn the_scalars_of_other_entries_are_written_as_they_were() {
    let scalars = "yEs|yes|\"yes\"|1234e5678|0755|0x1F|1_000|1.10|.inf|nULL|~|12:30|2001-01-01|99999999999999999999999|!!str 12|!!binary YQ==";
    for scalar in scalars.split('|') {
        let text = with_entry(&format!(
            "users: [{{name: me, user: {{token: {scalar} }}}}]"
        ));
        assert!(text.contains(&format!(" token: {scalar}\n")), "{text}");
    }
}

#[test]
fn an_alias_keeps_its_value_when_the_entry_with_its_anchor_changes() {
    let aliases = "- {name: other, user: *user}\n".repeat(500);
    let text = with_entry(&format!(
        "users:\n- &item {{name: shop, user: &user {{token: abc}}}}\n- {{<<: *item, name: merged}}\n{aliases}"
    ));
    assert_eq!(text.matches("token: abc").count(), 501);
    let merged = parse(&with_entry(
        "<<: {users: [{name: me}, {<<: [{name: shop}]}]}",
    ))
    .unwrap();
    assert_eq!(items(&merged, "users").len(), 2);
}

proptest! {
    #[test]
    fn any_value_that_can_be_read_can_be_written_back(value in r#"[-a1e.:?#'"|>~ \n,\[\]\\é]{0,8}"#) {
        let indented = value.replace('\n', "\n    ");
        for text in [format!("key: {indented}"), format!("key: [{indented}]"), json!({"key": value}).to_string()] {
            if let Ok(config) = parse(&text) {
                prop_assert!(config.to_yaml().is_some(), "{text:?}");
            }
        }
    }
}

#[test]
fn a_file_that_cannot_be_read_whole_is_not_touched() {
    let doubling = String::from_iter(
        (1..40).map(|level| format!("a{level}: &a{level} [*a{0}, *a{0}]\n", level - 1)),
    );
    let exponential = format!("a0: &a0 {}\n{doubling}", "x".repeat(10_000));
    let deep = format!("a: {}{}", "[".repeat(200), "]".repeat(200));
    for text in [
        "clusters: [",
        "- a",
        "users: {a: b}",
        "a: 1\na: 2",
        "a: 1\n---\nb: 2",
        "a: 1\n\0b: 2",
        "a: &a [*a]",
        &exponential,
        &deep,
    ] {
        let (_directory, paths) = files_with([text]);
        assert!(add_to(&paths, &entry()).is_err(), "{text}");
        assert_eq!(text_of(&paths[0]), text);
    }
}

#[test]
fn a_file_is_written_in_place() {
    let (directory, paths) = files_with([OTHERS]);
    let link = directory.path().join("link");
    fs::hard_link(&paths[0], &link).unwrap();
    add_to(&paths, &entry()).unwrap();
    assert!(text_of(&link).contains("b.example"));
}

#[test]
fn only_a_file_that_changes_is_locked() {
    let (_directory, paths) = files_with(["users: [{name: me}]", OTHERS]);
    let _held = Lock::take(&paths[0]).unwrap();
    remove_from(&paths, "shop").unwrap();
    assert!(!text_of(&paths[1]).contains("shop"));

    add_to(&paths[1..], &entry()).unwrap();
    let _held = Lock::take(&paths[1]).unwrap();
    add_to(&paths[1..], &entry()).unwrap();
}

#[test]
fn an_unusable_file_does_not_keep_the_entry_in_a_later_one() {
    let (_directory, paths) = files_with(["[", OTHERS]);
    assert!(remove_from(&paths, "shop").is_err());
    assert!(!text_of(&paths[1]).contains("shop"));
}

#[cfg(unix)]
#[test]
fn a_special_file_is_left_alone_and_a_new_file_is_private() {
    use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};

    let directory = tempfile::tempdir().unwrap();
    let paths = ["socket", "new/config"].map(|name| directory.path().join(name));
    std::os::unix::net::UnixListener::bind(&paths[0]).unwrap();
    let error = add_to(&paths[..1], &entry()).unwrap_err().to_string();
    assert!(error.contains("is not a regular file"), "{error}");
    add_to(&paths, &entry()).unwrap();
    assert!(paths[0].metadata().unwrap().file_type().is_socket());
    assert_eq!(paths[1].metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn a_context_can_have_a_namespace_and_a_user_of_another_name() {
    let entry = Entry {
        user_name: "shop-ci".to_owned(),
        namespace: Some("build".to_owned()),
        ..entry()
    };
    let (_directory, paths) = files_with([OTHERS]);
    add_to(&paths, &entry).unwrap();
    let added = load(&paths[0]).unwrap();
    let context = parse("{name: shop, context: {cluster: shop, namespace: build, user: shop-ci}}");
    assert_eq!(
        items(&added, "contexts")[1],
        YamlNode::Mapping(context.unwrap())
    );
    assert!(has_name(&items(&added, "users")[0], "shop-ci"));
}

#[test]
fn the_check_refuses_a_file_that_is_no_kubeconfig() {
    for (text, is_accepted) in [
        ("", true),
        (OTHERS, true),
        ("name: acme", false),
        ("[", false),
    ] {
        let (_directory, paths) = files_with([text]);
        assert_eq!(check(&paths).is_ok(), is_accepted, "{text}");
    }
}

#[cfg(unix)]
#[test]
fn only_its_owner_can_read_the_file_that_gets_a_token() {
    use std::os::unix::fs::PermissionsExt as _;

    let (_directory, paths) = files_with(["users: [{name: me}]", OTHERS]);
    for path in &paths {
        fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
    }
    let modes = || {
        paths
            .each_ref()
            .map(|it| it.metadata().unwrap().permissions().mode() & 0o777)
    };
    add_to(&paths, &entry()).unwrap();
    assert_eq!(modes(), [0o644, 0o644]);
    let user = json!({"token": "secret"});
    add_to(&paths, &Entry { user, ..entry() }).unwrap();
    assert!(text_of(&paths[1]).contains("secret"));
    assert_eq!(modes(), [0o644, 0o600]);
}
