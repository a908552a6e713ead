//! Everything that happens to a cluster; [`Phase::OF_CLUSTER`] has the order. Each phase has a file of its own:
//! what it finds to do (pure), and how that is done.

pub(crate) mod addons;
pub(crate) mod authorities;
pub(crate) mod bundle;
pub(crate) mod control_plane;
pub(crate) mod etcd;
pub(crate) mod guard;
pub(crate) mod ingress;
pub(crate) mod maintenance;
pub(crate) mod mutual_tls;
pub(crate) mod network;
pub(crate) mod network_policy;
pub(crate) mod nodes;
pub(crate) mod packages;
pub(crate) mod peer_lists;
pub(crate) mod pod_security;
pub(crate) mod record;
pub(crate) mod registry;
pub(crate) mod removal;
pub(crate) mod rollout;
pub(crate) mod security_updates;
pub(crate) mod sizes;
mod transient_unit;
pub(crate) mod wireguard;
pub(crate) mod workers;

use crate::model::plan::Phase;
