//! Changes to the template from which F5's controller generates NGINX's configuration. No ConfigMap key enables WebSockets for
//! all Ingresses, passes the router's forwarded headers on or restricts an Ingress by address, so the image's own template is patched.

use super::super::CONNECTION_HEADER;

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
const OPTIONAL_PATCHES: [[&str; 2]; 3] = [
    // Behind a router, NGINX's own connection is plain HTTP, so `ssl-redirect` would loop.
    ["if ($scheme = http)", "if ($gatehouse_scheme = http)"],
    // A host with only gRPC backends would not listen on the HTTP port, which the routers' listener relays to.
    ["if not $server.GRPCOnly", "if true"],
    // Error pages have no grpc-status. With another type, clients derive it from the HTTP status.
    ["default_type application/grpc;", "default_type text/plain;"],
];

/// Precedes the template, which becomes its `else` branch.
const CLOSED: &str = include_str!("closed.tmpl");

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
            + CLOSED,
    )
}

/// Patches the image's template.
///
/// # Errors
/// Names the first patch that does not apply.
pub fn patch(template: &str) -> Result<String, String> {
    let mut text = template.to_owned();
    for Patch { purpose, old, new } in PATCHES {
        if !text.contains(old) {
            return Err(format!(
                "/{FILE} does not contain `{old}`, so it cannot be patched to {purpose}"
            ));
        }
        text = text.replace(old, new);
    }
    for [old, new] in OPTIONAL_PATCHES {
        text = text.replace(old, new);
    }
    Ok(format!("{CLOSED}{text}\n{{{{end}}}}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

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
