//! The scopes that a login requests unless `oidc.scopes` is set. Pure.

/// Most providers send a refresh token only for this scope (OpenID Connect Core 1.0, section 11).
pub(super) const OFFLINE_ACCESS: &str = "offline_access";
const CLAIMS: [&str; 3] = ["email", "profile", "groups"];
/// Keycloak sends a refresh token in any case. With [`OFFLINE_ACCESS`], that token would outlast the person's session at Keycloak.
const KEYCLOAK_TOKEN_PATH: &str = "/protocol/openid-connect/token";

/// Those of the provider's scopes that the broker needs.
pub(super) fn usual(supported: &[String], token_endpoint: &str) -> Vec<String> {
    let needs_offline_access = !token_endpoint.ends_with(KEYCLOAK_TOKEN_PATH);
    let is_needed = |scope: &&String| {
        CLAIMS.contains(&scope.as_str()) || (needs_offline_access && *scope == OFFLINE_ACCESS)
    };
    supported.iter().filter(is_needed).cloned().collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn offline_access_is_requested_only_where_a_refresh_token_needs_it() {
        let supported = ["openid", "email", "phone", "offline_access"].map(str::to_owned);
        let keycloak = "https://login.example.org/realms/staff/protocol/openid-connect/token";
        assert_eq!(super::usual(&supported, keycloak), ["email"]);
        assert_eq!(
            super::usual(&supported, "https://dex.example.org/token"),
            ["email", "offline_access"]
        );
    }
}
