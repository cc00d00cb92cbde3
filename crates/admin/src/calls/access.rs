//! The access rules of a route: who may call it, and whether the audit log records the call.

use super::action::{Action, ParsedCall, Unroutable};
use super::request::Query;
use crate::backend::DrillCall;
use http::Method;
use meridian_control::identities::AdminPermission;

pub(super) const READ: Access = Access::requiring(AdminPermission::Read);
pub(super) const OPERATE: Access = Access::requiring(AdminPermission::Operate);
pub(super) const IDENTITIES: Access = Access::requiring(AdminPermission::Identities);

#[derive(Clone, Copy)]
pub(super) struct Access {
    permission: AdminPermission,
    operate_flag: Option<&'static str>,
    pub returns_items: bool,
    is_routers_only: bool,
    is_drill_fenced: bool,
}

impl Access {
    const fn requiring(permission: AdminPermission) -> Self {
        Access {
            permission,
            operate_flag: None,
            returns_items: false,
            is_routers_only: false,
            is_drill_fenced: false,
        }
    }

    /// Requires the permission `operate` instead if this query parameter is true.
    pub const fn operate_if(self, flag: &'static str) -> Self {
        Access { operate_flag: Some(flag), ..self }
    }

    /// Marks a GET route that returns items, so that the audit log records its calls.
    pub const fn audited(self) -> Self {
        Access { returns_items: true, ..self }
    }

    /// Refuses access keys. Routers repeat such a call every second, so the audit log omits it.
    pub const fn routers_only(self) -> Self {
        Access { is_routers_only: true, ..self }
    }

    /// Accepts the query parameter `drill`, with which the call is refused unless that drill holds the lease.
    pub const fn drill_fenced(self) -> Self {
        Access { is_drill_fenced: true, ..self }
    }

    pub fn is_audited(self, method: &Method) -> bool {
        self.returns_items || (method == Method::POST && !self.is_routers_only)
    }

    /// Combines an action with the rules that apply to it, given the query of its request.
    pub fn apply(self, action: Action, query: Query<'_>) -> Result<ParsedCall, Unroutable> {
        let permission = match self.operate_flag {
            Some(flag) if query.flag(flag)? => AdminPermission::Operate,
            _ => self.permission,
        };
        let action = match (action, query.text("drill")) {
            (Action::Call(call), Some(drill)) if self.is_drill_fenced => {
                DrillCall::Fenced { drill, call: Box::new(call) }.into()
            }
            (action, _) => action,
        };
        Ok(ParsedCall { action, permission, is_routers_only: self.is_routers_only })
    }
}
