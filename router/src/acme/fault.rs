//! Whose fault it is that an attempt got no certificate. Pure.

/// Why an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The name failed validation, or the CA rejects it. Only this is charged to the tenant.
    Name,
    /// One of the CA's limits for the name or its domain is reached.
    RateLimit,
    /// The CA, the account or the store fails for all names.
    Outage,
    /// The same, and only a new account helps.
    AccountGone,
    /// The CA needs more time for the order, or a request for it failed.
    Unfinished,
    /// The CA does not find the order, perhaps because a replica lags.
    NotFound,
    /// The CA will not complete the order.
    OrderLost,
}

/// An attempt that got no certificate.
#[derive(Clone, Debug)]
pub(super) struct Setback {
    pub(super) fault: Fault,
    pub(super) error: String,
    /// Seconds that the CA asked to wait.
    pub(super) retry_after: Option<u64>,
}

impl Fault {
    /// Classifies a failed request for `name` by its HTTP status, and its problem type and detail.
    /// Not for validation errors, which may quote what a tenant's server sent.
    pub(super) fn of_request(
        name: &str,
        has_order: bool,
        status: Option<u16>,
        (kind, detail): (&str, &str),
    ) -> Self {
        let detail = detail.to_ascii_lowercase();
        // A tenant chooses its names, so their words must not count.
        let (is_about_name, detail) = (detail.contains(name), detail.replace(name, "_"));
        let says = |text| detail.contains(text);
        match (status.unwrap_or(0), kind) {
            (_, "accountDoesNotExist") => Self::AccountGone,
            (503, _) | (429, "") | (_, "userActionRequired" | "externalAccountRequired") => {
                Self::Outage
            }
            // Only the text tells Let's Encrypt's limit per account from those per name.
            (_, "rateLimited") if says("new orders") => Self::Outage,
            (429, _) | (_, "rateLimited") => Self::RateLimit,
            (_, "unauthorized") if is_about_name => Self::Name,
            (_, "unauthorized") if says("account ") && says("deactivated") => Self::AccountGone,
            // RFC 8555, section 7.3.6. An account that the CA revoked is for the operator to settle.
            (401, "unauthorized") if !has_order && !says("revoked") => Self::AccountGone,
            (
                _,
                "caa"
                | "connection"
                | "dns"
                | "incorrectResponse"
                | "tls"
                | "unsupportedIdentifier"
                | "rejectedIdentifier"
                | "badCSR",
            ) => Self::Name,
            (400..500, _) if has_order => Self::NotFound,
            _ if has_order => Self::Unfinished,
            (404, _) | (_, "" | "unauthorized" | "badNonce" | "serverInternal") => Self::Outage,
            (400..500, _) => Self::Name,
            _ => Self::Outage,
        }
    }

    /// Whether it pauses all orders at the CA.
    pub(super) fn is_outage(self) -> bool {
        matches!(self, Self::Outage | Self::AccountGone)
    }
}
