//! Changes to the template from which F5's controller generates NGINX's configuration. No ConfigMap key enables WebSockets for
//! all Ingresses, passes the router's forwarded headers on or restricts an Ingress by address, so the image's own template is patched.

mod prefixes;

use super::super::CONNECTION_HEADER;
use super::super::mutual_tls::{DEFAULT_INCLUDE, PORT, SERVER_INCLUDE};

/// The template's name, in the root directory of the image and in the ConfigMap that holds the patched copy.
pub const FILE: &str = "nginx.ingress.tmpl";

/// One replacement, made wherever `old` occurs.
struct Patch {
    purpose: &'static str,
    old: &'static str,
    new: &'static str,
}

const PATCHES: [Patch; 6] = [
    Patch {
        purpose: "enable WebSockets",
        old: "if $location.Websocket",
        new: "if true",
    },
    Patch {
        purpose: "reuse connections to pods",
        old: "Connection $connection_upgrade;",
        new: "Connection $gatehouse_connection;",
    },
    Patch {
        purpose: "pass on the client's address",
        old: "X-Forwarded-For $proxy_add_x_forwarded_for;",
        new: "X-Forwarded-For $gatehouse_forwarded_for;",
    },
    Patch {
        purpose: "pass on the router's port",
        old: "X-Forwarded-Port $server_port;",
        new: "X-Forwarded-Port $gatehouse_forwarded_port;",
    },
    Patch {
        purpose: "keep the port in the Host header",
        old: "Host $host;",
        new: "Host $gatehouse_host;",
    },
    Patch {
        purpose: "enforce allow lists and stream gRPC",
        // Each location has this exactly once.
        old: "X-Real-IP $remote_addr;",
        new: concat!("X-Real-IP $remote_addr;\n", include_str!("location.tmpl")),
    },
];

/// Replacements that few Ingresses depend on, so a template without these texts is still usable.
const OPTIONAL_PATCHES: [[&str; 2]; 4] = [
    // Without mutual TLS, a router's connection is plain HTTP, so `ssl-redirect` would loop.
    ["if ($scheme = http)", "if ($gatehouse_scheme = http)"],
    // A host with only gRPC backends would not listen on the HTTP port, where another server would get its requests.
    ["if not $server.GRPCOnly", "if true"],
    // Error pages have no grpc-status. With another type, clients derive it from the HTTP status.
    ["default_type application/grpc;", "default_type text/plain;"],
    // A brace in a literal path could add a server. Regular expressions are quoted already, and no path has a space.
    [
        UNQUOTED_PATH,
        r#"{{range split (makeLocationPath $location $.Ingress.Annotations | printf) " "}}{{with .}} {{if eq (slice . 0 1) "/"}}{{printf "%q" .}}{{else}}{{.}}{{end}}{{end}}{{end}}"#,
    ],
];

/// What follows `location` before release 5.6.
const UNQUOTED_PATH: &str = "{{  makeLocationPath $location $.Ingress.Annotations | printf }}";

/// The forms that texts have from 5.6 or 5.7 on, each with the older text that it stands for. No older template has them, so they are no
/// part of [`revision`].
const NEWER_PATCHES: [(&str, [&str; 2]); 3] = [
    // Annotations and ConfigMap keys can choose another value, so the variable is only the last branch.
    (
        "Host $host;",
        ["{{else}}$host{{end}}", "{{else}}$gatehouse_host{{end}}"],
    ),
    (
        "X-Forwarded-Port $server_port;",
        [
            "{{else}}$server_port{{end}}",
            "{{else}}$gatehouse_forwarded_port{{end}}",
        ],
    ),
    (
        "if not $server.GRPCOnly",
        ["if or (not $server.GRPCOnly) (not $server.SSL)", "if true"],
    ),
];

/// Annotations' values that the controller writes unquoted and barely checks. They could add directives, such as a `break` before
/// the check of the router's certificate, or a server without that check. Older templates lack some of them.
const UNQUOTED: [&str; 7] = [
    "$server.SSLCiphers",
    "$upstream.LBMethod",
    "$upstream.StickyCookie",
    "$server.ProxyRedirectFrom",
    "$server.ProxyRedirectTo",
    "$location.ProxyRedirectFrom",
    "$location.ProxyRedirectTo",
];

/// Writes each word of a value as one argument.
fn quoted(value: &str) -> String {
    format!(
        r#"{{{{range split {value} " "}}}}{{{{with .}}}} {{{{printf "%q" .}}}}{{{{end}}}}{{{{end}}}}"#
    )
}

/// Starts the loop over the lines of a server's snippets.
const SNIPPETS: &str = "{{- range $value := $server.ServerSnippets}}";

/// Replaces [`SNIPPETS`], so that the controller's default server is the default on the routers' port too. It has snippets only if
/// an Ingress has no host, and must not listen twice then.
fn snippets() -> String {
    let default = format!(r#"{{{{- if eq $server.Name "_"}}}} {DEFAULT_INCLUDE}{{{{end}}}}"#);
    let is_duplicate = format!(r#"and (eq $server.Name "_") (eq $value "{SERVER_INCLUDE}")"#);
    format!("{default}{SNIPPETS}{{{{if {is_duplicate}}}}}{{{{continue}}}}{{{{end}}}}")
}

/// Precedes the template, which becomes its `else` branch. A closed host listens on the routers' port too, or a wildcard host or
/// the gateway would get its requests. NGINX would reject it if `listen-ports` added that port again.
fn closed() -> String {
    include_str!("closed.tmpl")
        .replace("SERVER_INCLUDE", SERVER_INCLUDE)
        .replace("ROUTERS_PORT", &PORT.to_string())
}

/// Defines the variables that the patches use. `$gatehouse_untrusted` is 0 for requests from routers.
const VARIABLES: &str = "\
map $scheme $gatehouse_scheme { default https; }
map $gatehouse_untrusted$http_x_forwarded_for $gatehouse_forwarded_for { default $remote_addr; ~^0. $http_x_forwarded_for; }
map $http_x_forwarded_port $gatehouse_forwarded_port { default $http_x_forwarded_port; '' $server_port; }
map $http_host $gatehouse_host { default $http_host; '' $host; }
";

/// The same where requests come from clients directly, whose forwarded headers are untrusted.
const PASSTHROUGH_VARIABLES: &str = "\
map $scheme $gatehouse_scheme { default $scheme; }
map $remote_addr $gatehouse_forwarded_for { default $remote_addr; }
map $server_port $gatehouse_forwarded_port { default $server_port; }
map $http_host $gatehouse_host { default $http_host; '' $host; }
";

/// The definitions for a cluster whose applications use TLS passthrough, or do not.
pub(super) fn variables(passthrough: bool) -> String {
    let forwarded = match passthrough {
        true => PASSTHROUGH_VARIABLES,
        false => VARIABLES,
    };
    format!("{CONNECTION_HEADER}{forwarded}")
}

/// Changes whenever the patches do.
pub(super) fn revision() -> String {
    agent::sha256::of(
        PATCHES.map(|it| [it.old, it.new].concat()).concat()
            + &OPTIONAL_PATCHES.concat().concat()
            + &UNQUOTED.map(quoted).concat()
            + &snippets()
            + &closed(),
    )
}

/// The headers that the patches change, with the only value that they recognise.
const HEADERS: [(&str, &str); 4] = [
    ("X-Real-IP", "$remote_addr"),
    ("Host", "$host"),
    ("X-Forwarded-For", "$proxy_add_x_forwarded_for"),
    ("X-Forwarded-Port", "$server_port"),
];

/// Checks that [`patch`] changes every location. Its texts also occur inside other directives, so that it can succeed although it
/// misses one. Here each header must be set by whole directives with the known value, once for each `X-Real-IP`.
///
/// # Errors
/// Names the first directive that differs.
pub fn check(template: &str) -> Result<(), String> {
    patch(template)?;
    if !template.contains(UNQUOTED_PATH) && prefixes::patch(template).is_none() {
        return Err(format!(
            "/{FILE} writes its locations in an unknown way, so it cannot be patched to match `Prefix` paths by segment"
        ));
    }
    for module in ["proxy", "grpc"] {
        let mut locations = None;
        for (header, value) in HEADERS {
            let start = format!("{module}_set_header {header} ");
            let values = template
                .split(&start)
                .skip(1)
                .map(|rest| rest.split([';', '\n']).next().unwrap_or_default());
            let is_known = |it: &str| {
                it == value
                    || NEWER_PATCHES.iter().any(|(older, [old, _])| {
                        *older == format!("{header} {value};") && it.ends_with(old)
                    })
            };
            if let Some(other) = values.clone().find(|it| !is_known(it)) {
                return Err(format!(
                    "/{FILE} has `{start}{other}`, and only the value `{value}` can be patched"
                ));
            }
            let count = values.count();
            let expected = *locations.get_or_insert(count.max(usize::from(module == "proxy")));
            if count != expected {
                return Err(format!(
                    "/{FILE} has `{start}{value}` {count} times instead of {expected}"
                ));
            }
        }
    }
    Ok(())
}

/// Patches the image's template.
///
/// # Errors
/// Names the first patch that does not apply.
pub fn patch(template: &str) -> Result<String, String> {
    let mut text = template.to_owned();
    for Patch { purpose, old, new } in PATCHES {
        let has_newer_form = NEWER_PATCHES
            .iter()
            .any(|(older, [newer, _])| *older == old && text.contains(newer));
        if !text.contains(old) && !has_newer_form {
            return Err(format!(
                "/{FILE} does not contain `{old}`, so it cannot be patched to {purpose}"
            ));
        }
        text = text.replace(old, new);
    }
    for [old, new] in OPTIONAL_PATCHES
        .into_iter()
        .chain(NEWER_PATCHES.map(|it| it.1))
    {
        text = text.replace(old, new);
    }
    for value in UNQUOTED {
        text = text.replace(&["{{", value, "}}"].concat(), &quoted(value));
    }
    let text = text.replace(SNIPPETS, &snippets());
    let text = prefixes::patch(&text).unwrap_or(text);
    Ok(format!("{}{text}\n{{{{end}}}}\n", closed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_of_an_annotation_is_written_unquoted() {
        let required = PATCHES.map(|it| it.old).join("\n");
        for value in UNQUOTED {
            let action = ["{{", value, "}}"].concat();
            let patched = patch(&format!("{required}\ndirective {action};")).unwrap();
            assert!(!patched.contains(&action), "{value}");
            assert!(patched.contains(&format!("directive {{{{range split {value} ")));
        }
    }

    #[test]
    fn a_header_that_is_set_in_another_way_is_rejected_although_the_patch_applies() {
        let directives =
            HEADERS.map(|(header, value)| format!("proxy_set_header {header} {value};"));
        let others = "if $location.Websocket Connection $connection_upgrade; proxy_set_header X-Forwarded-Host $host;";
        let template = format!(
            "{}\n{others} location {UNQUOTED_PATH}",
            directives.join("\n")
        );
        check(&template).unwrap();
        let conditional =
            template.replace(" Host $host;", " Host {{if $a}}{{$a}}{{else}}$host{{end}};");
        check(&conditional).unwrap();
        let kept = "Host {{if $a}}{{$a}}{{else}}$gatehouse_host{{end}};";
        assert!(patch(&conditional).unwrap().contains(kept));
        // From 5.7, no header has the plain form.
        let newer = template
            .replace(
                "Host $host;",
                "Host {{if $a}}$forwarded_host{{else}}$host{{end}};",
            )
            .replace(
                "Port $server_port;",
                "Port {{if $a}}$forwarded_port{{else}}$server_port{{end}};",
            );
        check(&newer).unwrap();
        let patched = patch(&newer).unwrap();
        assert!(
            !patched.contains("}$host{") && !patched.contains("$server_port"),
            "{patched}"
        );
        assert!(
            check(&template.replace(UNQUOTED_PATH, "{{$path}}"))
                .unwrap_err()
                .contains("Prefix")
        );
        let unknown = template.replace(" Host $host;", " Host {{$a}};");
        assert!(patch(&unknown).is_ok());
        assert!(
            check(&unknown)
                .unwrap_err()
                .contains("`proxy_set_header Host {{$a}}")
        );
        for directive in directives {
            assert!(
                check(&template.replace(&directive, "")).is_err(),
                "{directive}"
            );
            assert!(
                check(&format!("{template}{directive}")).is_err(),
                "{directive}"
            );
            assert!(
                check(&format!(
                    "{template}{}",
                    directive.replace("proxy_set", "grpc_set")
                ))
                .is_err(),
                "{directive}"
            );
        }
    }

    #[test]
    fn every_patch_applies_everywhere_or_is_named() {
        let template = PATCHES.map(|it| it.old).join("\n").repeat(2);
        let patched = patch(&template).unwrap();
        for Patch { purpose, old, new } in PATCHES {
            assert_eq!(patched.matches(new).count(), 2, "{purpose}");
            let error = patch(&template.replace(old, "")).unwrap_err();
            assert!(error.contains(purpose), "{error}");
        }
        let used = patched
            .split([' ', ';'])
            .filter(|it| it.starts_with("$gatehouse"));
        for variable in used {
            assert!(
                variables(false).contains(&format!("{variable} {{")),
                "{variable}"
            );
        }
    }
}
