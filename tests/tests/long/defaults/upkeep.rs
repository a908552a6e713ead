//! The schedules that keep an installation patched and valid. The scenarios `platform::patches` and `platform::year` let them run.

use harness::cluster::wait;
use serde_json::Value;

use super::Installation;

pub(super) fn updates_and_renewals_are_scheduled(installation: &Installation) {
    let platform = &installation.platform;
    platform
        .on_edge(
            "systemctl is-active gatehouse-patch.timer; systemctl is-active gatehouse-renew.timer",
        )
        .unwrap();
    installation
        .host()
        .succeed(&["systemctl", "is-active", "gatehouse-renew.timer"])
        .unwrap();
    let user = installation.owner.at_new_home("upkeep").unwrap();
    let account = platform.tenant("acme");
    account.log_in(&user, platform.router_address()).unwrap();
    wait::until_ok("the cluster's window", || {
        let shown = user.shell("gatehouse show acme --json").succeed()?;
        let window = &serde_json::from_str::<Value>(&shown)?["security_updates"]["window"];
        anyhow::ensure!(window.is_string(), "{shown}");
        Ok(())
    })
    .unwrap();
}
