//! What an answer's `reason` may be. Programs may rely on these; `detail` is for people.

/// 401: no credential, or none that is known.
pub const UNAUTHENTICATED: &str = "unauthenticated";
/// 403: the credential is another tenant's.
pub const WRONG_TENANT: &str = "wrong-tenant";
/// 403: tenants may not do this.
pub const OPERATORS_ONLY: &str = "operators-only";
/// 403: the name lies in none of the tenant's zones.
pub const OUTSIDE_ZONES: &str = "outside-zones";
/// 403: the tenant may, but not with this credential.
pub const OUTSIDE_SCOPE: &str = "outside-scope";
/// 403: an endpoint's address lies in none of the zone's ranges.
pub const ADDRESS_OUTSIDE_ZONES: &str = "address-outside-zones";
/// 409: another tenant holds the very name.
pub const HELD_BY_ANOTHER_TENANT: &str = "held-by-another-tenant";
/// 409: the name lies within a suffix that another tenant holds and does not share.
pub const WITHIN_ANOTHER_TENANTS_SUFFIX: &str = "within-another-tenants-suffix";
/// 409: the name stands in a file of the routers.
pub const STANDS_IN_A_FILE: &str = "stands-in-a-file";
/// 409: the zone overlaps with another tenant's, and not both are shared.
pub const ZONES_OVERLAP: &str = "zones-overlap";
/// 409: routes would go with the zone, and the call does not say that they may.
pub const WOULD_EVICT: &str = "would-evict";
/// 409: the tenant holds as many routes as it may.
pub const TOO_MANY_ROUTES: &str = "too-many-routes";
/// 409: as many of the tenant's instances announce as may.
pub const TOO_MANY_INSTANCES: &str = "too-many-instances";
/// 409: a route would have more endpoints than routers take of one.
pub const TOO_MANY_ENDPOINTS: &str = "too-many-endpoints";
/// 409: the records of the tenant's routes and instances are as large as they may be together.
pub const TOO_MUCH_DATA: &str = "too-much-data";
/// 409: the tenant has as many TCP ports as it may.
pub const TOO_MANY_PORTS: &str = "too-many-ports";
/// 409: the TCP port is taken, in quarantine or not offered, or the pool has no free one.
pub const PORT_UNAVAILABLE: &str = "port-unavailable";
/// 412: it is not as `If-Match` or `If-None-Match` wants it.
pub const CHANGED: &str = "changed";
/// 400, 415 or 422: the request is not what the API takes.
pub const INVALID: &str = "invalid";
/// 404: there is nothing of that name.
pub const NOT_FOUND: &str = "not-found";
/// 405: the path takes other methods.
pub const METHOD_NOT_ALLOWED: &str = "method-not-allowed";
/// 408: the request's body did not arrive in time.
pub const TOO_SLOW: &str = "too-slow";
/// 413: the request's body is too long.
pub const TOO_LARGE: &str = "too-large";
/// 429: too many requests; `Retry-After` says when to come back.
pub const TOO_MANY_REQUESTS: &str = "too-many-requests";
/// 500: a mistake of the program.
pub const INTERNAL: &str = "internal";
/// 503: the store cannot be reached or has no quorum; `Retry-After` says when to come back.
pub const STORE_UNREACHABLE: &str = "store-unreachable";
/// 503: the store has no room left and takes no changes until an operator makes some.
pub const STORE_FULL: &str = "store-full";
/// 503: the registry did not get it done in time, or has too much to do.
pub const BUSY: &str = "busy";
