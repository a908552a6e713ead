//! PostgreSQL in a StatefulSet, and a client that records every row that it sees committed.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::objects::stateful;
use super::{Person, Site};
use crate::cluster::images::Image;
use crate::cluster::parts::Parts;
use crate::cluster::wait;

/// The pod `db-0`, with the claim `default/data-db-0`.
#[derive(Debug)]
pub struct Database {
    /// Its owner.
    pub person: Person,
    /// The keys of the committed rows.
    pub committed: BTreeSet<String>,
}

impl Site {
    /// Gives workers its image.
    ///
    /// # Errors
    /// As [`Site::load`].
    pub fn load_postgres(&self, workers: &[&str]) -> Result<()> {
        self.load(&Image::postgres(&Parts::get()?)?, "containerd", workers)
    }
}

impl Person {
    /// Waits for the first port in a LoadBalancer Service's status.
    ///
    /// # Errors
    /// If it gets none.
    pub fn public_port(&self, service: &str) -> Result<u16> {
        let path = "-o=jsonpath={.status.loadBalancer.ingress[0].ports[0].port}";
        wait::until_ok("a public port", || {
            Ok(self.kubectl(&["get", "service", service, path])?.parse()?)
        })
    }
}

impl Database {
    /// Installs it, with a table that takes a moment to copy.
    ///
    /// # Errors
    /// If it does not start.
    pub fn install(person: Person) -> Result<Self> {
        person.kubectl_with(&["apply", "-f", "-"], &stateful("db", "postgres", "400Mi"))?;
        person.in_pod(
            "db-0",
            "pgbench -iq -s3; psql -c 'create table orders (id uuid primary key)'",
        )?;
        Ok(Self {
            person,
            committed: BTreeSet::new(),
        })
    }

    /// Makes it accept TCP connections, with the password `secret`.
    ///
    /// # Errors
    /// If it does not restart.
    pub fn listen(&self) -> Result<()> {
        let settings = "psql -c \"alter system set listen_addresses = '*'\" -c \"alter user postgres password 'secret'\" && echo 'host all all all scram-sha-256' >>/data/pg/pg_hba.conf";
        self.person.in_pod("db-0", settings)?;
        self.person.kubectl(&["delete", "pod", "db-0"])?;
        self.person.in_pod("db-0", "psql -c 'select 1'").map(drop)
    }

    /// Runs `action` while the client inserts rows. The client has committed one when it starts.
    ///
    /// # Panics
    /// If the client cannot commit.
    pub fn writing<T>(&mut self, action: impl FnOnce() -> T) -> T {
        struct Stop<'a>(&'a AtomicBool);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        // psql prints the key after the server has acknowledged the commit.
        let batch = "insert into orders values (gen_random_uuid()) returning id \\gset\n\\echo :id\nselect pg_sleep(0.02);\n".repeat(100);
        let (is_done, (sender, rows), person) = (AtomicBool::new(false), channel(), &self.person);
        let result = thread::scope(|scope| {
            let _stop = Stop(&is_done);
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    let output = person.try_kubectl(
                        &[
                            "exec",
                            "-i",
                            "db-0",
                            "--",
                            "psql",
                            "-qAt",
                            "-vON_ERROR_STOP=1",
                        ],
                        &batch,
                    );
                    let output = output.map(|it| it.stdout).unwrap_or_default();
                    output
                        .lines()
                        .filter(|it| it.len() == 36)
                        .for_each(|it| drop(sender.send(it.to_owned())));
                    if output.is_empty() {
                        thread::sleep(Duration::from_secs(1));
                    }
                }
            });
            self.committed
                .insert(rows.recv_timeout(super::PATIENCE).expect("a first commit"));
            // Into the next batch.
            thread::sleep(Duration::from_secs(1));
            action()
        });
        self.committed.extend(rows.try_iter());
        result
    }

    /// Checks that every committed row is there, and that `pg_amcheck` passes.
    ///
    /// # Errors
    /// With the number of lost rows.
    pub fn check(&self, after: &str) -> Result<()> {
        let rows = self
            .person
            .in_pod("db-0", "psql -Atc 'select id from orders'")?;
        let lost = &self.committed - &rows.lines().map(str::to_owned).collect();
        ensure!(
            lost.is_empty(),
            "{after} lost {} of {} rows",
            lost.len(),
            self.committed.len()
        );
        self.person.in_pod(
            "db-0",
            "pg_amcheck --install-missing --heapallindexed --parent-check postgres",
        )?;
        eprintln!(
            "after {after}: all {} rows, on {}",
            self.committed.len(),
            self.node()?
        );
        Ok(())
    }

    /// Its worker.
    ///
    /// # Errors
    /// If the API does not respond.
    pub fn node(&self) -> Result<String> {
        self.person
            .kubectl(&["get", "pod", "db-0", "-o=jsonpath={.spec.nodeName}"])
    }
}
