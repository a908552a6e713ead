//! The names of the release 9c1b885 still do their work.

#![expect(deprecated, reason = "these are the tests of the deprecated names")]

use std::io::Read;
use std::sync::{Arc, Mutex};

use config::cluster::Host;
use provisioner::host::remote::{Failure, Trouble};
use provisioner::operations::platform::{self, Options, WantedPlatform};
use provisioner::operations::{
    self, ApplyOptions, CancelToken, Connection, Environment, MaintainOptions, StateDirectory,
    Transport,
};
use provisioner::protocol::{Answer, Request, Told};

use crate::released::{copies, platform_spec};

/// A host on which nothing is installed. It records each lock, as its command and whether it was forced.
#[derive(Clone, Default)]
struct BareHost(Arc<Mutex<Vec<(String, bool)>>>);

impl Transport for BareHost {
    fn connect(&self, _: &Host, _: &CancelToken) -> Result<Box<dyn Connection>, Trouble> {
        Ok(Box::new(self.clone()))
    }

    fn shell_command(&self, _: &Host, _: &str) -> Option<std::process::Command> {
        None
    }
}

impl Connection for BareHost {
    fn call(&self, request: &Request, _: &mut dyn FnMut(&Told)) -> Result<Answer, Failure> {
        match request {
            Request::Owner => Ok(Answer::Owner(None)),
            Request::Facts(_) => Ok(Answer::Facts(Box::default())),
            Request::Lock { command, force, .. } => {
                self.0.lock().unwrap().push((command.clone(), *force));
                Ok(Answer::Nothing)
            }
            _ => Err(anyhow::anyhow!("this host changes nothing").into()),
        }
    }

    fn put(
        &self,
        _: &str,
        _: Option<String>,
        _: bool,
        _: u64,
        _: &mut dyn Read,
    ) -> Result<(), Failure> {
        Err(anyhow::anyhow!("this host stores nothing").into())
    }

    fn is_lost(&self) -> bool {
        false
    }
}

#[test]
fn the_old_options_reach_every_operation() {
    let directory = copies("9c1b885", &["bundles.tar.gz"]);
    let wanted = WantedPlatform::new(platform_spec(directory.path(), "bundle.tar")).unwrap();
    assert_eq!(wanted.spec().edge.masters[0].name, "edge-1");
    let host = BareHost::default();
    let environment = Environment::new(
        host.clone(),
        "test".to_owned(),
        StateDirectory::new(directory.path().join("state")),
    );
    let locks = || std::mem::take(&mut *host.0.lock().unwrap());
    for force_lock in [false, true] {
        let mut old = Options::default();
        old.force_lock = force_lock;
        old.abandon.insert("edge-1".to_owned());
        let new = ApplyOptions {
            platform: old.clone(),
            ..ApplyOptions::default()
        };
        for error in [
            platform::apply(&wanted, &old, &environment).unwrap_err(),
            operations::apply(&wanted, &new, &environment).unwrap_err(),
            platform::rotate(&wanted, &new, &environment).unwrap_err(),
            platform::plan(&wanted, &new, &environment).unwrap_err(),
        ] {
            assert!(
                error.to_string().contains("edge-1 is still in the file"),
                "{error}"
            );
        }
        assert_eq!(locks(), vec![("apply".to_owned(), force_lock); 3]);
    }
    for error in [
        platform::maintain(&wanted, &MaintainOptions::default(), &environment).unwrap_err(),
        platform::status(&wanted, &environment).unwrap_err(),
    ] {
        assert!(
            error
                .to_string()
                .contains("no reachable edge host has the platform"),
            "{error}"
        );
    }
    assert_eq!(locks(), [("maintain".to_owned(), false)]);
}
