//! `gateway`: what serves the host names that no Ingress has.

use serde_json::{Value as Json, json};

use crate::document::{Node, Value};
use crate::error::{InvalidValue, quoted};
use crate::net::HostName;
use crate::reader::kinds::{Boolean, text};
use crate::reader::{Kind, Reader};

/// The controller behind the ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Gateway {
    /// There is none.
    #[default]
    Off,
    /// The add-on: Traefik, with the Gateway API.
    Builtin,
    /// The tenant's own, by its Service.
    Service {
        /// The Service's namespace.
        namespace: String,
        /// Its name.
        name: String,
        /// Its port for plain HTTP.
        port: u16,
    },
}

impl Gateway {
    fn parse(text: &str) -> Result<Self, InvalidValue> {
        let label = |it: &str| {
            let is_valid =
                !it.contains('.') && HostName::parse(it).is_ok_and(|name| name.as_str() == it);
            is_valid.then(|| it.to_owned())
        };
        let service = || {
            let (namespace, rest) = text.split_once('/')?;
            let (name, port) = rest.split_once(':')?;
            Some(Self::Service {
                namespace: label(namespace)?,
                name: label(name)?,
                port: port.parse().ok().filter(|it| *it > 0)?,
            })
        };
        service().ok_or_else(|| {
            InvalidValue::new(format!("{} is not a Service's port", quoted(text)))
                .help("write true, or NAMESPACE/SERVICE:PORT such as traefik/traefik:80")
        })
    }
}

pub(super) struct GatewayKind;

impl Kind for GatewayKind {
    type Value = Gateway;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<Gateway> {
        match &node.value {
            Value::Text(it) if it.contains(['/', ':']) => {
                text("a Service's port", None, Gateway::parse).read(node, reader)
            }
            _ if Boolean.read(node, reader)? => Some(Gateway::Builtin),
            _ => Some(Gateway::Off),
        }
    }

    fn schema(&self) -> Json {
        json!({"anyOf": [Boolean.schema(), {"type": "string", "pattern": "^[a-z0-9-]+/[a-z0-9-]+:[+0-9]+$"}]})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_labels_and_a_port_reach_the_configuration_of_nginx() {
        assert!(Gateway::parse("kube-system/my-proxy:8080").is_ok());
        for wrong in [
            "a/b",
            "a/b:0",
            "a/b:65536",
            "a/b:http",
            "a.b/c:80",
            "A/b:80",
            "/b:80",
            "a/b;x:80",
            "a/b/c:80",
            "a/b :80",
        ] {
            assert!(Gateway::parse(wrong).is_err(), "{wrong}");
        }
    }
}
