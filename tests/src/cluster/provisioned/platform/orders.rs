//! What tenants do on a platform: they order clusters, bind to them, and log in with the client.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::{Platform, ROOT, Request, Response, Tenant};
use crate::cluster::parts::Release;
use crate::cluster::provisioned::{Person, ZONE};
use crate::folder;
use crate::hosts::namespace::Host;

impl Platform {
    /// Returns an account's client on a machine that no cluster trusts.
    #[must_use]
    pub fn tenant(&self, account: &'static str) -> Tenant {
        self.tenant_at(account, &self.site.stranger)
    }

    /// Returns an account's client on `machine`.
    #[must_use]
    pub fn tenant_at(&self, account: &'static str, machine: &Host) -> Tenant {
        Tenant::new(account, machine, &self.site.home)
    }

    /// Gives a tenant its current password.
    ///
    /// # Errors
    /// If `platform password` fails.
    pub fn log_in(&self, tenant: &Tenant) -> Result<()> {
        let command = ["platform", "password", tenant.name];
        let password = self.site.provision(&command, 0)?.stdout;
        tenant.configure(self.router_address(), password.trim())
    }

    /// Orders a cluster and binds to it, from `machine`. Returns the cluster's name and the holder of its kubeconfig.
    ///
    /// # Errors
    /// If the order or the binding fails.
    pub fn order(
        &self,
        account: &'static str,
        plan: &str,
        machine: &Host,
    ) -> Result<(String, Person)> {
        let tenant = self.tenant_at(account, machine);
        self.log_in(&tenant)?;
        tenant.wait_for_broker()?;
        let accepted = tenant.complete(&Request::order(account, plan, None))?;
        let owner = self.bind(&tenant, account, &format!("{account}-owner"))?;
        Ok((accepted.cluster()?, owner))
    }

    /// Creates a binding of an instance. Returns the holder of its kubeconfig, on the tenant's machine.
    ///
    /// # Errors
    /// If the binding fails.
    pub fn bind(&self, tenant: &Tenant, instance: &str, binding: &str) -> Result<Person> {
        let ordered = tenant.send(&Request::fetch(instance))?;
        let object = format!("{instance}/service_bindings/{binding}");
        tenant.complete(&Request::bind(&object, ordered.text("/plan_id")?))?;
        let credentials = tenant.send(&Request::fetch(&object))?;
        let file = self.site.home.join(format!("{binding}.kubeconfig"));
        folder::write_secret(&file, credentials.text("/credentials/kubeconfig")?)?;
        self.holder(binding, file, &[&ordered.cluster()?], &tenant.machine)
    }

    /// Sends an update of the cluster that an account has ordered, and waits until it has succeeded.
    ///
    /// # Errors
    /// If it fails.
    pub fn update(&self, account: &'static str, parameters: &Value, machine: &Host) -> Result<()> {
        let request = Request::update(account, parameters);
        let tenant = self.tenant_at(account, machine);
        tenant.complete(&request).map(drop)
    }

    /// Does [`Tenant::complete`] while the pool reimages hosts.
    ///
    /// # Errors
    /// If the request is not accepted, or its operation fails.
    pub fn complete(&mut self, tenant: &Tenant, request: &Request) -> Result<Response> {
        self.while_reimaging(|| tenant.complete(request))
    }

    /// Does [`Tenant::follow`] while the pool reimages hosts.
    ///
    /// # Errors
    /// If the operation fails.
    pub fn follow(&mut self, tenant: &Tenant, poll: &Request) -> Result<()> {
        self.while_reimaging(|| tenant.follow(poll, |_| {}))
    }

    /// Returns a user who has logged in to an account with `gatehouse`. No cluster's name resolves on that user's machine yet.
    ///
    /// # Errors
    /// If the login fails.
    pub fn user(&self, account: &'static str) -> Result<Person> {
        let tenant = self.tenant(account);
        let person = self.holder(account, PathBuf::new(), &[], &tenant.machine)?;
        let person = person.at_new_home(&format!("{account}-home"))?;
        tenant.log_in(&person, self.router_address())?;
        Ok(person)
    }

    /// Makes the API of a user's cluster resolve on the user's machine. Returns the broker's name for the cluster.
    ///
    /// # Errors
    /// If there is no such cluster.
    pub fn introduce(&self, user: &Person, cluster: &str) -> Result<String> {
        let show = format!("gatehouse show {cluster} --json");
        let shown: Value = serde_json::from_str(&user.shell(&show).succeed()?)?;
        let id = shown["id"].as_str().context("the cluster has no ID")?;
        user.resolve(&format!("api-{id}.{ZONE}"), self.router_address())?;
        Ok(id.to_owned())
    }

    fn holder(
        &self,
        label: &str,
        kubeconfig: PathBuf,
        clusters: &[&str],
        machine: &Host,
    ) -> Result<Person> {
        let router = (self.router_address(), self.site.home.join(ROOT));
        self.site
            .holder(router, label, kubeconfig, clusters, Release::Newer, machine)
    }
}
