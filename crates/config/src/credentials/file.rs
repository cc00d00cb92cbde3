//! The file of access keys, and the policies that it names.
//!
//! # Invariants
//!
//! - A key without `policy_files` may do everything.
//! - An error in any policy rejects the whole file, so a key never has only some of its policies.

use super::Keys;
use meridian_access::{Identity, Policy, User};
use meridian_api::identities::KnownKey;
use meridian_client::operator_file;
use meridian_client::readable::excerpt;
use meridian_wire::arn::ACCOUNT_ID;
use meridian_wire::sigv4::Credential;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The minimum length of an access key id and of a secret.
const KEY_BYTES_MIN: usize = 1;
/// Most policies of an access key (AWS: IAM quotas, managed policies of a user).
const POLICIES_MAX: usize = 20;

/// The file as written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    #[serde(default)]
    credential: Vec<RawCredential>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawCredential {
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    user: Option<String>,
    #[serde(default)]
    tags: BTreeMap<String, String>,
    policy_files: Option<Vec<PathBuf>>,
}

/// Parses the access keys of a file. The paths of policies are relative to `folder`.
pub(super) fn parse(text: &str, folder: &Path) -> Result<Keys, String> {
    // Use only the message, because the full error would quote a line that may contain a secret.
    let raw: RawFile = toml::from_str(text).map_err(|e| excerpt(e.message()))?;
    if raw.credential.is_empty() {
        return Err("names no [[credential]]".to_owned());
    }
    let mut policies = Policies { folder, cache: BTreeMap::new() };
    let mut known = BTreeMap::new();
    for (position, entry) in (1..).zip(raw.credential) {
        let with_context = |problem: String| format!("credential {position}: {problem}");
        if entry.access_key_id.len() < KEY_BYTES_MIN
            || entry.secret_access_key.len() < KEY_BYTES_MIN
        {
            return Err(with_context("key and secret must not be empty".to_owned()));
        }
        let identity = Arc::new(identity(&entry, &mut policies).map_err(with_context)?);
        let credential = Credential::new(entry.secret_access_key, entry.session_token);
        let id = entry.access_key_id;
        let key = KnownKey { credential, identity, until_ms: None, admin: BTreeSet::new() };
        if known.insert(id.clone(), Arc::new(key)).is_some() {
            return Err(with_context(format!("{id} is named twice")));
        }
    }
    Ok(known)
}

fn identity(entry: &RawCredential, policies: &mut Policies<'_>) -> Result<Identity, String> {
    let user = match &entry.user {
        Some(name) => User::new(ACCOUNT_ID, name)?,
        None => User::unnamed(ACCOUNT_ID, &entry.access_key_id),
    };
    let files = match entry.policy_files.as_deref() {
        None => None,
        Some([]) => {
            return Err(
                "policy_files is empty: omit it to allow everything, or name at least one \
                        policy"
                    .to_owned(),
            );
        }
        Some(files) if files.len() > POLICIES_MAX => {
            return Err(format!("policy_files names more than {POLICIES_MAX} policies"));
        }
        Some(files) => Some(files.iter().map(|file| policies.get(file)).collect::<Result<_, _>>()?),
    };
    Ok(Identity { user: user.with_tags(&entry.tags)?, policies: files })
}

/// Reads each policy once, because many keys may name the same file.
struct Policies<'a> {
    folder: &'a Path,
    cache: BTreeMap<PathBuf, Arc<Policy>>,
}

impl Policies<'_> {
    fn get(&mut self, file: &Path) -> Result<Arc<Policy>, String> {
        if let Some(known) = self.cache.get(file) {
            return Ok(Arc::clone(known));
        }
        let with_context = |problem: String| format!("the policy {}: {problem}", file.display());
        let text = operator_file::read(self.folder.join(file))
            .map_err(|e| with_context(format!("cannot be read: {e}")))?;
        let policy = Policy::of_identity(&text).map_err(|error| with_context(error.to_string()))?;
        let policy = Arc::new(policy);
        self.cache.insert(file.to_owned(), Arc::clone(&policy));
        Ok(policy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "[[credential]]\naccess_key_id = \"AKID\"\nsecret_access_key = \"hush\"\n";
    const READS: &str = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow",
        "Action":"dynamodb:GetItem","Resource":"*"}}"#;

    fn folder(policies: &[(&str, &str)]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in policies {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        folder
    }

    #[test]
    fn a_key_without_policies_may_do_everything() {
        let keys = parse(KEY, Path::new("")).unwrap();
        let identity = &keys["AKID"].identity;
        assert_eq!(identity.policies, None);
        assert_eq!(identity.user.arn(), "arn:aws:iam::000000000000:user/AKID");
    }

    #[test]
    fn a_key_has_a_user_tags_and_policies() {
        let folder = folder(&[("reads.json", READS)]);
        let more = "user = \"alice\"\ntags = { team = \"red\" }\npolicy_files = [\"reads.json\"]\n";
        let keys = parse(&format!("{KEY}{more}"), folder.path()).unwrap();
        let identity = &keys["AKID"].identity;
        assert_eq!(identity.user.arn(), "arn:aws:iam::000000000000:user/alice");
        assert_eq!(identity.policies.as_ref().map(Vec::len), Some(1));
    }

    #[test]
    fn mistakes_are_named_and_secrets_are_not() {
        let folder =
            folder(&[("reads.json", READS), ("wrong.json", &READS.replace("GetItem", "Get"))]);
        let twice = format!("{KEY}{KEY}");
        let empty = KEY.replace("hush", "");
        let with = |line: &str| format!("{KEY}{line}\n");
        for (text, reason) in [
            (String::new(), "names no [[credential]]"),
            (twice, "credential 2: AKID is named twice"),
            (empty, "credential 1: key and secret must not be empty"),
            (with("region = \"r\""), "unknown field `region`"),
            (
                "[[credential]]\naccess_key_id = \"AKID\"\n".to_owned(),
                "missing field `secret_access_key`",
            ),
            (with("user = \"a/b\""), "credential 1: the user name \"a/b\" must have"),
            (with("tags = { a = \"1\", A = \"2\" }"), "credential 1: the tag a appears twice"),
            (with("policy_files = []"), "credential 1: policy_files is empty"),
            (
                with("policy_files = [\"none.json\"]"),
                "credential 1: the policy none.json: cannot be read",
            ),
            (
                with("policy_files = [\"reads.json\", \"wrong.json\"]"),
                "credential 1: the policy wrong.json: Statement 1: \"dynamodb:Get\" is not a DynamoDB action",
            ),
        ] {
            let error = parse(&text, folder.path()).err().unwrap();
            assert!(error.contains(reason) && !error.contains("hush"), "{error}");
        }
    }
}
