//! Who sends requests.

use std::collections::BTreeMap;

use crate::context::{Context, Key};

/// Most characters of a user's name (AWS: IAM quotas).
const NAME_CHARACTERS_MAX: usize = 64;

/// Refuses what no ARN could hold as the name of a user, group, role, session or policy.
pub fn check_name(what: &str, name: &str) -> Result<(), String> {
    let is_fit = |byte: u8| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte);
    if name.is_empty() || name.len() > NAME_CHARACTERS_MAX || !name.bytes().all(is_fit) {
        return Err(format!(
            "the {what} name \"{name}\" must have 1 to {NAME_CHARACTERS_MAX} of the characters A-Z, \
             a-z, 0-9 and +=,.@_-"
        ));
    }
    Ok(())
}

/// A user of the account that owns the resources, or a session of one of its roles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    arn: String,
    /// The ARN of the role, of a session.
    role: Option<String>,
    account: String,
    /// What conditions can ask about it.
    facts: Context,
}

impl User {
    /// Refuses a name that no ARN of a user could hold.
    pub fn new(account: &str, name: &str) -> Result<Self, String> {
        check_name("user", name)?;
        Ok(User::unnamed(account, name))
    }

    /// A session of a role, as temporary keys have. It has no user name.
    pub fn of_role(account: &str, role: &str, session: &str) -> Self {
        let arn = format!("arn:aws:sts::{account}:assumed-role/{role}/{session}");
        let of_role = format!("arn:aws:iam::{account}:role/{role}");
        let facts = Context::default()
            .with(Key::UserId, format!("{role}:{session}"))
            .with(Key::PrincipalArn, &of_role)
            .with(Key::PrincipalAccount, account)
            .with(Key::PrincipalType, "AssumedRole");
        User { arn, role: Some(of_role), account: account.to_owned(), facts }
    }

    /// A user without a name, who goes by an access key.
    pub fn unnamed(account: &str, key: &str) -> Self {
        let arn = format!("arn:aws:iam::{account}:user/{key}");
        let facts = Context::default()
            .with(Key::UserName, key)
            .with(Key::UserId, key)
            .with(Key::PrincipalArn, &arn)
            .with(Key::PrincipalAccount, account)
            .with(Key::PrincipalType, "User");
        User { arn, role: None, account: account.to_owned(), facts }
    }

    /// Refuses tags that only their case tells apart.
    pub fn with_tags(mut self, tags: &BTreeMap<String, String>) -> Result<Self, String> {
        for (tag, value) in tags {
            let key = Key::PrincipalTag(tag.to_lowercase());
            if !self.facts.get(&key).is_empty() {
                return Err(format!("the tag {tag} stands twice: case does not matter"));
            }
            self.facts.set(key, vec![value.clone()]);
        }
        Ok(self)
    }

    pub fn arn(&self) -> &str {
        &self.arn
    }

    /// The value of `aws:userid`.
    pub fn id(&self) -> &str {
        self.facts.get(&Key::UserId).first().map_or("", String::as_str)
    }

    /// Whether a resource's policy means it by an ARN: its own, or that of its role.
    pub(crate) fn goes_by(&self, arn: &str) -> bool {
        arn == self.arn || self.role.as_deref() == Some(arn)
    }

    pub(crate) fn account(&self) -> &str {
        &self.account
    }

    pub(crate) fn facts(&self) -> &Context {
        &self.facts
    }
}
