//! The users and role sessions that send requests.

use std::collections::BTreeMap;

use crate::context::{Context, Key};

/// The maximum length of a user's name (AWS: IAM quotas).
const NAME_CHARACTERS_MAX: usize = 64;

/// Checks that `name` is valid in an ARN as the name of a user, group, role, session or policy.
pub fn check_name(what: &str, name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte);
    if name.is_empty() || name.len() > NAME_CHARACTERS_MAX || !name.bytes().all(is_allowed) {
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
    /// The ARN of the role, if this is a role session.
    role: Option<String>,
    account: String,
    /// The values of the condition keys that describe this user.
    context_keys: Context,
}

impl User {
    /// Fails if `name` is not valid in the ARN of a user.
    pub fn new(account: &str, name: &str) -> Result<Self, String> {
        check_name("user", name)?;
        Ok(User::unnamed(account, name))
    }

    /// A session of a role, which temporary keys use. It has no user name.
    pub fn of_role(account: &str, role: &str, session: &str) -> Self {
        let arn = format!("arn:aws:sts::{account}:assumed-role/{role}/{session}");
        let of_role = format!("arn:aws:iam::{account}:role/{role}");
        let context_keys = Context::default()
            .with(Key::UserId, format!("{role}:{session}"))
            .with(Key::PrincipalArn, &of_role)
            .with(Key::PrincipalAccount, account)
            .with(Key::PrincipalType, "AssumedRole");
        User { arn, role: Some(of_role), account: account.to_owned(), context_keys }
    }

    /// A user that is identified by an access key instead of a name.
    pub fn unnamed(account: &str, key: &str) -> Self {
        let arn = format!("arn:aws:iam::{account}:user/{key}");
        let context_keys = Context::default()
            .with(Key::UserName, key)
            .with(Key::UserId, key)
            .with(Key::PrincipalArn, &arn)
            .with(Key::PrincipalAccount, account)
            .with(Key::PrincipalType, "User");
        User { arn, role: None, account: account.to_owned(), context_keys }
    }

    /// Adds principal tags. Fails if two tags differ only in case.
    pub fn with_tags(mut self, tags: &BTreeMap<String, String>) -> Result<Self, String> {
        for (tag, value) in tags {
            let key = Key::PrincipalTag(tag.to_lowercase());
            if !self.context_keys.get(&key).is_empty() {
                return Err(format!("the tag {tag} appears twice: case does not matter"));
            }
            self.context_keys.set(key, vec![value.clone()]);
        }
        Ok(self)
    }

    pub fn arn(&self) -> &str {
        &self.arn
    }

    /// The value of `aws:userid`.
    pub fn id(&self) -> &str {
        self.context_keys.get(&Key::UserId).first().map_or("", String::as_str)
    }

    /// Whether an ARN in a resource policy identifies this user, either directly or through its role.
    pub(crate) fn has_arn(&self, arn: &str) -> bool {
        arn == self.arn || self.role.as_deref() == Some(arn)
    }

    pub(crate) fn account(&self) -> &str {
        &self.account
    }

    pub(crate) fn context_keys(&self) -> &Context {
        &self.context_keys
    }
}
