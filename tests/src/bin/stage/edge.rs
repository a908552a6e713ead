//! The tutorial's edge host: the router is installed as its package does it, and is not configured.

use anyhow::Result;
use harness::hosts::real_host::RealHost;
use harness::program;

const UNIT: &str = include_str!("../../../../router/systemd/gatehouse-router.service");
const RENEWAL: &str = include_str!("../../../../router/systemd/gatehouse-router-renew.service");
const TIMER: &str = include_str!("../../../../router/systemd/gatehouse-router-renew.timer");
const USERS: &str = include_str!("../../../../router/systemd/gatehouse.sysusers.conf");

/// Its host name.
pub(crate) const NAME: &str = "edge";

pub(crate) fn install_router(host: &RealHost) -> Result<()> {
    host.copy_in(&program::binary("router")?, "/usr/local/bin/router", 0o755)?;
    for (path, text) in [
        ("/etc/systemd/system/gatehouse-router.service", UNIT),
        (
            "/etc/systemd/system/gatehouse-router-renew.service",
            RENEWAL,
        ),
        ("/etc/systemd/system/gatehouse-router-renew.timer", TIMER),
        ("/usr/lib/sysusers.d/gatehouse.conf", USERS),
    ] {
        host.write(path, text.as_bytes(), 0o644)?;
    }
    let set_up = "systemd-sysusers && install -d -o gatehouse -g gatehouse /etc/gatehouse && \
        systemctl add-wants gatehouse-router.service gatehouse-router-renew.timer";
    host.succeed(&["sh", "-c", set_up]).map(drop)
}
