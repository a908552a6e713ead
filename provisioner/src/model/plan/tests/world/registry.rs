//! The simulated route registry, and the hosts' registrars.

use config::net::IpRange;
use registry_client::types::{Scope, Token, Zone};

use super::{World, ensure, file};
use crate::model::plan::action::RegistryChange;
use crate::model::render::registrar::{REGISTRY_CA, TOKEN, TOKEN_IN_USE, UNIT};
use crate::model::state::registry::Held;

const CA: &str = "the registry's CA";

pub(super) fn empty() -> Held {
    Held {
        authorities: Some(CA.to_owned()),
        ..Held::default()
    }
}

impl World {
    pub(super) fn change_registry(
        &mut self,
        host: &str,
        change: &RegistryChange,
    ) -> Result<(), String> {
        let note = format!("registrar of {host}");
        match change {
            RegistryChange::Lease {
                pattern,
                addresses,
                options,
            } => {
                self.registry.zones.retain(|it| it.pattern != *pattern);
                self.registry.zones.push(Zone {
                    tenant: "acme".to_owned(),
                    pattern: pattern.clone(),
                    addresses: addresses.clone(),
                    shared: false,
                    options: options.clone(),
                    revision: 1,
                });
                let mut announcing = self.hosts.keys().filter(|it| self.runs(it, UNIT));
                ensure(
                    announcing.all(|it| self.is_leased(it)),
                    "a running registrar loses its routes",
                )?;
            }
            RegistryChange::Token => {
                self.revoke_unused(host, &note);
                self.last += 1;
                let id = self.last.to_string();
                self.files(host).insert(TOKEN.to_owned(), file(&id));
                self.registry.tokens.push(Token {
                    id,
                    tenant: "acme".to_owned(),
                    note,
                    created: self.last,
                    expires: None,
                    renewable: Some(true),
                    scope: Some(Scope {
                        addresses: vec![IpRange::single(self.address(host))],
                        ..Scope::default()
                    }),
                });
            }
            RegistryChange::SwitchToken => {
                self.start_registrar(host)?;
                self.revoke_unused(host, &note);
            }
            RegistryChange::LoadBalancerToken => unreachable!("these routers have no TCP ports"),
            RegistryChange::Authorities => {
                drop(self.files(host).insert(REGISTRY_CA.to_owned(), file(CA)))
            }
            RegistryChange::Release(name) => self.registry.zones.retain(|it| it.pattern != *name),
            RegistryChange::Forget => {
                ensure(!self.file.contains(host), "it still belongs to the cluster")?;
                self.registry.tokens.retain(|it| it.note != note);
            }
        }
        Ok(())
    }

    pub(super) fn start_registrar(&mut self, host: &str) -> Result<(), String> {
        ensure(self.is_leased(host), "its address is in no zone")?;
        ensure(
            self.files(host).contains_key(REGISTRY_CA),
            "it has no CA bundle",
        )?;
        let token = self
            .files(host)
            .get(TOKEN)
            .ok_or("it has no token")?
            .clone();
        ensure(
            self.registry.tokens.iter().any(|it| file(&it.id) == token),
            "its token is revoked",
        )?;
        self.files(host).insert(TOKEN_IN_USE.to_owned(), token);
        Ok(())
    }

    fn is_leased(&self, host: &str) -> bool {
        let own = IpRange::single(self.address(host)).to_string();
        self.registry
            .zones
            .iter()
            .any(|it| it.addresses.contains(&own))
    }

    fn revoke_unused(&mut self, host: &str, note: &str) {
        let in_use = self.hosts[host].files.get(TOKEN_IN_USE);
        self.registry
            .tokens
            .retain(|it| it.note != note || in_use == Some(&file(&it.id)));
    }
}
