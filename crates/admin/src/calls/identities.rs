//! Decodes the identities and permissions that a request names.

use super::action::Unroutable;
use super::request::Request;
use crate::types::{HolderName, PermissionsRequest};
use meridian_control::identities::{AdminPermission, Holder, Kind};
use std::collections::BTreeSet;

impl<R> Request<'_, R> {
    /// The user, group or role that the body names, if any. Call this before decoding the rest of the body, because
    /// serde cannot name a wrongly typed field of a flattened struct.
    pub fn holder(&self) -> Result<Option<Holder>, Unroutable> {
        let HolderName { user, group, role } = self.typed::<HolderName>().body()?;
        let mut holder = None;
        for (kind, name) in [(Kind::User, user), (Kind::Group, group), (Kind::Role, role)] {
            let Some(name) = name else { continue };
            if holder.is_some() {
                let message = "only one of `user`, `group` and `role` may be given";
                return Err(Unroutable::invalid(message));
            }
            holder = Some(Holder { kind, name });
        }
        Ok(holder)
    }

    pub fn required_holder(&self) -> Result<Holder, Unroutable> {
        self.holder()?.ok_or_else(|| Unroutable::invalid("`user`, `group` or `role` is required"))
    }
}

/// The user, group or role that a path names.
pub(super) fn holder(kind: &str, name: String) -> Result<Holder, Unroutable> {
    let kind = Kind::from_name(kind).ok_or(Unroutable::NotFound)?;
    Ok(Holder { kind, name })
}

pub(super) fn permissions(
    request: PermissionsRequest,
) -> Result<BTreeSet<AdminPermission>, Unroutable> {
    let parse = |name: &String| {
        AdminPermission::from_name(name).ok_or_else(|| {
            Unroutable::invalid(format!(
                "`admin` has {name}; it may have read, operate and identities"
            ))
        })
    };
    request.admin.iter().map(parse).collect()
}
