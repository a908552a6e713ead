//! Verifies an ID token (OpenID Connect Core 1.0, section 3.1.3.7), and reads its claims. Pure.

use config::broker::OidcLogin;
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Validation};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::model::bounds::{bounded_to, cut};

/// How many groups, and how many names of claims, the message of a refused login lists.
const MAX_LISTED: usize = 50;

/// A provider's keys. Those of an unknown kind must not hide the others.
#[derive(Deserialize)]
pub(super) struct Keys {
    keys: Vec<Value>,
}

/// What the provider says about a person.
#[derive(Default, Deserialize)]
pub(super) struct Claims(Map<String, Value>);

pub(super) fn verify(token: &str, keys: &Keys, config: &OidcLogin) -> Result<Claims, Error> {
    let header = jsonwebtoken::decode_header(token)?;
    let mut validation = Validation::new(header.alg);
    validation.set_issuer(&[&config.issuer]);
    validation.set_audience(&[&config.client_id]);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    let mut result = Err(ErrorKind::InvalidSignature.into());
    for jwk in keys.keys.iter().flat_map(Jwk::deserialize) {
        let is_named = header.kid.is_none() || header.kid == jwk.common.key_id;
        // With a published symmetric key, anyone could sign.
        let key = DecodingKey::from_jwk(&jwk)
            .ok()
            .filter(|it| it.family() != AlgorithmFamily::Hmac);
        if let Some(key) = key.filter(|_| is_named && result.is_err()) {
            result = jsonwebtoken::decode::<Claims>(token, &key, &validation);
        }
    }
    let claims = result?.claims;
    if claims.text("azp").is_some_and(|it| it != config.client_id) {
        return Err(ErrorKind::InvalidAudience.into());
    }
    Ok(claims)
}

impl Claims {
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    /// The groups in the claim `name`. Some providers send a single group as a string.
    pub(super) fn groups(&self, name: &str) -> Vec<String> {
        if self.is_unverified(name) {
            return Vec::new();
        }
        let values = match self.0.get(name) {
            Some(Value::Array(values)) => values.iter().collect(),
            other => Vec::from_iter(other),
        };
        values
            .into_iter()
            .filter_map(|it| Some(it.as_str()?.to_owned()))
            .collect()
    }

    /// Says what the claim `name` has, and which claims came. It includes the values of no other claim.
    pub(super) fn describe(&self, name: &str) -> String {
        let names = Vec::from_iter(self.0.keys().cloned());
        let names = bounded_to(&names, MAX_LISTED).join(", ");
        if !self.has(name) {
            return format!("the provider sent no claim `{name}`, only {names}");
        }
        let groups = self.groups(name);
        let content = if self.is_unverified(name) {
            "is not verified".to_owned()
        } else if groups.is_empty() {
            "has no names".to_owned()
        } else {
            format!("has {}", bounded_to(&groups, MAX_LISTED).join(", "))
        };
        format!("the claim `{name}` {content}; the provider sent {names}")
    }

    /// At many providers, anyone can enter another person's address. Some send `email_verified` as a string.
    fn is_unverified(&self, name: &str) -> bool {
        let verified = self.0.get("email_verified");
        name == "email" && verified.is_some_and(|it| *it != true && *it != "true")
    }

    /// The person's name, to which clusters bind roles. A user name that anyone can choose must not pass for a verified address.
    pub(super) fn name(&self) -> String {
        let has_unverified_email = self.is_unverified("email");
        let email = self.text("email").filter(|_| !has_unverified_email);
        let chosen = self.text("preferred_username");
        let chosen = chosen.filter(|it| !(has_unverified_email && it.contains('@')));
        let mut names = [email, chosen, self.text("sub")].into_iter().flatten();
        cut(names.find(|it| !it.is_empty()).unwrap_or_default())
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
    use jsonwebtoken::{Algorithm, EncodingKey, Header};
    use serde_json::json;

    use super::*;

    fn key() -> EncodingKey {
        let pair =
            EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new());
        EncodingKey::from_ec_der(pair.unwrap().as_ref())
    }

    #[test]
    fn an_address_is_a_group_unless_it_is_marked_as_unverified() {
        for (verified, count) in [
            (None, 1),
            (Some(json!(true)), 1),
            (Some(json!("true")), 1),
            (Some(json!(false)), 0),
            (Some(json!("false")), 0),
        ] {
            let mut claims = json!({"email": "ann@example.org", "groups": ["staff"]});
            if let Some(verified) = verified {
                claims["email_verified"] = verified;
            }
            let parsed = Claims::deserialize(&claims).unwrap();
            assert_eq!(parsed.groups("email").len(), count, "{claims}");
            assert_eq!(parsed.groups("groups"), ["staff"]);
        }
    }

    #[test]
    fn a_description_has_the_names_of_all_claims_and_the_values_of_one() {
        let claims = json!({"email": "a@b", "email_verified": false, "roles": ["x", "y"], "z": []});
        let claims = Claims::deserialize(claims).unwrap();
        for (name, expected) in [
            ("groups", "the provider sent no claim `groups`, only"),
            ("roles", "the claim `roles` has x, y; the provider sent"),
            ("z", "the claim `z` has no names; the provider sent"),
            (
                "email",
                "the claim `email` is not verified; the provider sent",
            ),
        ] {
            let expected = format!("{expected} email, email_verified, roles, z");
            assert_eq!(claims.describe(name), expected);
        }
    }

    #[test]
    fn a_description_says_how_many_groups_it_leaves_out() {
        let groups = Vec::from_iter((0..300).map(|it| format!("engineering-team-{it}")));
        let claims = Claims::deserialize(json!({"groups": groups})).unwrap();
        let description = claims.describe("groups");
        assert!(
            description.contains("engineering-team-49, and 250 more;"),
            "{description}"
        );
    }

    #[test]
    fn a_chosen_user_name_cannot_pass_for_another_persons_address() {
        let claims = json!({"sub": "17", "email": "eve@example.org", "email_verified": false, "preferred_username": "ann@example.org"});
        assert_eq!(Claims::deserialize(claims).unwrap().name(), "17");
        // Entra ID sends neither of the other two claims, and only administrators choose this one.
        let claims = json!({"sub": "17", "preferred_username": "ann@example.org"});
        assert_eq!(
            Claims::deserialize(claims).unwrap().name(),
            "ann@example.org"
        );
    }

    #[test]
    fn an_unverified_address_is_not_the_name_in_the_audit_log() {
        for (verified, expected) in [(true, "ann@example.org"), (false, "eve")] {
            let claims = json!({"email": "ann@example.org", "email_verified": verified, "preferred_username": "eve"});
            assert_eq!(Claims::deserialize(claims).unwrap().name(), expected);
        }
    }

    #[test]
    fn only_a_current_token_of_the_provider_for_this_client_is_accepted() {
        let config = OidcLogin {
            issuer: "https://login.example".to_owned(),
            client_id: "gatehouse".to_owned(),
            client_secret_file: None,
            ca: None,
            scopes: None,
            prompt_consent: true,
            groups_claim: "groups".to_owned(),
            recheck_after: Duration::ZERO,
            authorization_parameters: Vec::new(),
            share_refresh_token: false,
        };
        let (own, shared) = (key(), EncodingKey::from_secret(&[7; 32]).unwrap());
        let published = [(&own, Algorithm::ES256), (&shared, Algorithm::HS256)]
            .map(|(key, it)| json!(Jwk::from_encoding_key(key, it).unwrap()));
        let keys = Keys {
            keys: [json!({"kty": "future"})]
                .into_iter()
                .chain(published)
                .collect(),
        };
        let now = jsonwebtoken::get_current_timestamp();
        let good = json!({"iss": config.issuer, "aud": "gatehouse", "sub": "1", "exp": now + 60, "groups": "staff"});
        let check = |claims: &Value, key, algorithm| {
            let token = jsonwebtoken::encode(&Header::new(algorithm), claims, key).unwrap();
            verify(&token, &keys, &config)
        };
        assert_eq!(
            check(&good, &own, Algorithm::ES256)
                .unwrap()
                .groups("groups"),
            ["staff"]
        );
        let foreign = key();
        assert!(check(&good, &foreign, Algorithm::ES256).is_err());
        assert!(check(&good, &shared, Algorithm::HS256).is_err());
        for (name, value) in [
            ("iss", json!("https://other.example")),
            ("iss", Value::Null),
            ("aud", json!(["kubernetes"])),
            ("aud", Value::Null),
            ("azp", json!("kubernetes")),
            ("exp", json!(now - 600)),
            ("sub", Value::Null),
        ] {
            let mut claims = good.clone();
            claims[name] = value;
            assert!(check(&claims, &own, Algorithm::ES256).is_err(), "{claims}");
        }
    }
}
