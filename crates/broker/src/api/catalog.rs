//! The response to `GET /v2/catalog`.

use config::broker::{PlansFile, Release, ServicePlan};
use config::cluster::MAX_DOMAINS;
use config::limits::MAX_LIMIT;
use config::plans::Plan;
use config::route::AddressList;
use serde_json::{Value, json};

use crate::driver::ReleaseFeatures;
use crate::model::parameters::MAX_CLAIMS;
use crate::model::parameters::access::{ROLES, expires};

pub(crate) fn catalog(plans: &PlansFile, features: ReleaseFeatures) -> Value {
    let listed = plans.plans.iter().map(|it| plan(it, plans, features));
    json!({"services": [{
        "id": plans.service.id,
        "name": plans.service.name,
        "description": plans.service.description,
        "tags": ["kubernetes"],
        "bindable": true,
        "binding_rotatable": true,
        "plan_updateable": true,
        "instances_retrievable": true,
        "bindings_retrievable": true,
        "plans": listed.collect::<Vec<_>>(),
    }]})
}

pub(crate) fn maintenance_info(release: &Release) -> Value {
    json!({
        "version": release.version,
        "description": format!("Kubernetes {}", release.kubernetes),
    })
}

pub(super) fn plan(plan: &ServicePlan, plans: &PlansFile, features: ReleaseFeatures) -> Value {
    let text = json!({"type": "string"});
    let list = |description: &str, most: usize| json!({"description": description, "type": "array", "items": text, "maxItems": most});
    let mut update = json!({
        "size": {
            "description": "Size of the hosts that run pods",
            "type": "string",
            "enum": plan.sizes,
            "default": plan.sizes.first(),
        },
        "domains": list("Your own host names for applications", MAX_DOMAINS),
        "api_allow": list("Address ranges that may reach the API", AddressList::MAX_RANGES),
        "apps_allow": list("Address ranges that may reach applications", AddressList::MAX_RANGES),
        "apps_deny": list("Address ranges that may not reach applications", AddressList::MAX_RANGES),
        "apps_rate_limit": {
            "description": "Requests per second that one client address may send to applications, on each router; 0 for no limit of your own",
            "type": "integer",
            "minimum": 0,
            "maximum": MAX_LIMIT,
        },
        "gateway": {
            "description": "true for the Gateway API, or your own controller's Service as NAMESPACE/SERVICE:PORT",
            "type": ["boolean", "string"],
        },
        "pod_security": {
            "description": "Pod Security level of namespaces that set none; baseline by default",
            "type": "string",
            "enum": ["privileged", "baseline", "restricted"],
        },
        "oidc": {
            "description": "Login with OpenID Connect: needs issuer and client_id",
            "type": "object",
            "properties": {"issuer": text, "client_id": text, "username_claim": text, "groups_claim": text, "ca": text},
            "additionalProperties": false,
        },
        "max_data_loss": {
            "description": "The most writes that may be lost when a dead worker's volumes are restored automatically, such as 30m or 1d; 0 for never. By default they wait for the worker, unless its disk is gone",
            "type": "string",
        },
        "maintenance_window": {
            "description": "When security updates, upgrades and disruptive repairs may start, in UTC: Sat,Sun 22:00-04:00; never declines scheduled security updates and their reboots",
            "type": "string",
        },
    });
    if !features.has_gateway {
        update["gateway"]["description"] =
            json!("Your own controller's Service, as NAMESPACE/SERVICE:PORT");
        update["gateway"]["not"] = json!({"enum": [true]});
    }
    if plan.topology == Plan::Clustered {
        update["workers"] = json!({
            "description": "Number of workers",
            "type": "integer",
            "minimum": 1,
            "maximum": plan.max_workers,
            "default": plan.workers,
        });
    }
    let mut create = update.clone();
    create["restore"] = json!({
        "description": "Instance ID or name of a deleted cluster of yours to restore",
        "type": "string",
    });
    create["backup"] = json!({
        "description": "With restore: the backup's date or time in UTC, such as 2026-12-24. Default: the newest",
        "type": "string",
    });
    update["accept_data_loss"] = json!({
        "description": "Claims, as NAMESPACE/NAME, whose volumes this update may restore from a backup or delete, if their worker is down or leaves",
        "type": "array",
        "items": {"type": "string"},
        "maxItems": MAX_CLAIMS,
    });
    update["back_up_volumes"] =
        json!({"description": "Add a restore point of all volumes now", "type": "boolean"});
    update["restore_volumes"] = json!({
        "description": "Claims, as NAMESPACE/NAME, to restore in place, or as new claims with the names in `as`",
        "type": "array",
        "items": {"type": "object", "properties": {"claim": text, "as": text}, "required": ["claim"], "additionalProperties": false},
        "minItems": 1,
        "maxItems": MAX_CLAIMS,
    });
    update["backup"] = json!({
        "description": "With restore_volumes: use the newest restore point at or before this time in UTC, such as 2026-12-24T10:15",
        "type": "string",
    });
    update["restore_point"] = json!({
        "description": "With back_up_volumes: keep the new restore point under this name. With restore_volumes: use the one with this name",
        "type": "string",
    });
    update["delete_restore_point"] =
        json!({"description": "The name of a restore point to delete", "type": "string"});
    update["partial_restore"] = json!({
        "description": "With restore_volumes: replace a claim's data without that of the claims that were captured with it",
        "type": "boolean",
    });
    update["without_undo"] = json!({
        "description": "With restore_volumes: take no undo point, and delete the data that is replaced",
        "type": "boolean",
    });
    update["convert_volume"] = json!({
        "description": "A claim, as NAMESPACE/NAME, whose volume is converted to a plain image; its pods restart",
        "type": "string",
    });
    let bind = json!({
        "role": {"description": "RBAC role", "type": "string", "enum": ROLES, "default": ROLES[0]},
        "namespace": {"description": "Limits the role to this namespace", "type": "string"},
        "expires": {
            "description": "Lifetime of the kubeconfig: 10m to 365d",
            "type": "string",
            "default": expires(plans.service.binding_lifetime.as_secs()),
        },
    });
    json!({
        "id": plan.id,
        "name": plan.name,
        "description": plan.description,
        "free": plan.is_free,
        "binding_rotatable": true,
        "maintenance_info": maintenance_info(plans.latest()),
        "schemas": {
            "service_instance": {"create": schema(&create), "update": schema(&update)},
            "service_binding": {"create": schema(&bind)},
        },
    })
}

/// Platforms are required to support draft 4 only.
fn schema(properties: &Value) -> Value {
    json!({"parameters": {
        "$schema": "http://json-schema.org/draft-04/schema#",
        "type": "object",
        "properties": properties,
        "additionalProperties": false,
    }})
}
