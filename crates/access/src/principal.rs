//! The principals to which a statement of a resource policy applies.

use crate::document::{Members, PolicyError, texts};
use crate::effect::Effect;
use crate::json::Json;
use crate::user::User;

/// The length of an account id.
const ACCOUNT_DIGITS: usize = 12;

/// `Principal` or `NotPrincipal` of a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principals {
    named: Vec<Principal>,
    /// Whether the element is `NotPrincipal`.
    negated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Principal {
    Any,
    /// All identities of the account with this id.
    Account(String),
    /// A user, a role or a session of one, by its ARN.
    Arn(String),
}

impl Principals {
    pub fn parse(json: Json, negated: bool) -> Result<Self, PolicyError> {
        let named = match json {
            Json::Text(text) if text == "*" => vec![Principal::Any],
            Json::Text(text) => return Err(invalid_principal_error(&text)),
            kinds => Principals::of_kinds(kinds)?,
        };
        Ok(Principals { named, negated })
    }

    fn of_kinds(kinds: Json) -> Result<Vec<Principal>, PolicyError> {
        let mut named = Vec::new();
        for (kind, list) in Members::of(kinds, "a principal")?.into_inner() {
            let list = texts(list, &kind)?;
            match kind.as_str() {
                "AWS" => {
                    for text in list {
                        named.push(Principal::parse(&text)?);
                    }
                }
                // These kinds match no caller, because services and federated users cannot sign requests to this
                // server.
                "Service" | "Federated" | "CanonicalUser" => {}
                other => {
                    return Err(PolicyError::new(format!("\"{other}\" is not a principal type")));
                }
            }
        }
        Ok(named)
    }

    /// Whether the list has a principal that can be a caller of an account.
    pub fn names_any_of_account(&self, account: &str) -> bool {
        self.named.iter().any(|named| match named {
            Principal::Any => true,
            Principal::Account(id) => id == account,
            Principal::Arn(arn) => arn.contains(&format!("::{account}:")),
        })
    }

    /// Whether a statement with the given effect applies to a user.
    ///
    /// In a `Deny`, an account represents all its users. In an `Allow`, it only delegates the decision to the users'
    /// own policies, so it allows nobody by itself. `NotPrincipal` with `Deny` exempts the users that it names
    /// individually; an account in that list represents only its root user.
    pub fn include(&self, user: &User, effect: Effect) -> bool {
        let is_named = |with_accounts: bool| {
            self.named.iter().any(|named| match named {
                Principal::Any => true,
                Principal::Account(id) => with_accounts && id == user.account(),
                Principal::Arn(arn) => user.has_arn(arn),
            })
        };
        match (self.negated, effect) {
            (false, Effect::Deny) => is_named(true),
            (false, Effect::Allow) => is_named(false),
            (true, Effect::Deny) => !is_named(false),
            (true, Effect::Allow) => !is_named(true),
        }
    }
}

impl Principal {
    fn parse(text: &str) -> Result<Self, PolicyError> {
        let is_account =
            |id: &str| id.len() == ACCOUNT_DIGITS && id.bytes().all(|byte| byte.is_ascii_digit());
        if text == "*" {
            return Ok(Principal::Any);
        }
        if is_account(text) {
            return Ok(Principal::Account(text.to_owned()));
        }
        // A wildcard cannot match part of a principal's name (AWS: policy elements, "Principal").
        if text.contains(['*', '?']) {
            return Err(invalid_principal_error(text));
        }
        let account =
            text.strip_prefix("arn:aws:iam::").and_then(|rest| rest.strip_suffix(":root"));
        Ok(match account {
            Some(id) => Principal::Account(id.to_owned()),
            None => Principal::Arn(text.to_owned()),
        })
    }
}

fn invalid_principal_error(text: &str) -> PolicyError {
    PolicyError::new(format!("\"{text}\" is not a valid principal"))
}
