//! A policy: statements that allow or deny actions on resources under conditions.

use std::collections::BTreeSet;

use crate::action::{Action, Actions};
use crate::condition::Condition;
use crate::context::{Context, Key, RequestContext};
use crate::document::{Members, PolicyError, texts};
use crate::effect::Effect;
use crate::json::Json;
use crate::operator::Operator;
use crate::pattern::{Extent, Match, Pattern, Style};
use crate::principal::Principals;
use crate::user::User;

/// The maximum size of a document (AWS: PutResourcePolicy; AWS has lower limits for an identity's policies).
pub const DOCUMENT_BYTES_MAX: usize = 20 * 1024;
/// The version of the policy language that supports variables.
const VERSION_WITH_VARIABLES: &str = "2012-10-17";
/// The previous version, which is also the default for a document without a version.
const FIRST_VERSION: &str = "2008-10-17";

/// What a policy is attached to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The policy specifies what its owner may do.
    Identity,
    /// The policy specifies who may do what with its resource.
    Resource,
}

/// One action on one resource.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub action: Action,
    /// The resource's ARN, or `*` for an action without a resource. For an action on objects it is a prefix of ARNs: an
    /// allow must cover every possible object under it, and a deny of any of them applies.
    pub resource: &'a str,
    pub context: &'a Context,
}

/// A parsed and validated policy document.
#[derive(Debug, Clone, PartialEq)]
pub struct Policy {
    statements: Vec<Statement>,
    /// The condition keys that the statements' conditions and variables refer to.
    keys: BTreeSet<Key>,
}

#[derive(Debug, Clone, PartialEq)]
struct Statement {
    effect: Effect,
    /// None in the policy of an identity.
    principals: Option<Principals>,
    actions: Actions,
    resources: Vec<Pattern>,
    /// Whether `resources` comes from `NotResource`, so that the statement applies to all other resources.
    is_negated: bool,
    conditions: Vec<Condition>,
}

impl Policy {
    /// Parses the policy of an identity, which names no principal.
    pub fn of_identity(text: &str) -> Result<Self, PolicyError> {
        Policy::parse(text, Kind::Identity)
    }

    /// Parses the policy of a resource. A policy without statements has no effect.
    pub fn of_resource(text: &str) -> Result<Self, PolicyError> {
        Policy::parse(text, Kind::Resource)
    }

    fn parse(text: &str, kind: Kind) -> Result<Self, PolicyError> {
        if text.len() > DOCUMENT_BYTES_MAX {
            return Err(PolicyError::new(format!("it is larger than {DOCUMENT_BYTES_MAX} bytes")));
        }
        let json: Json = serde_json::from_str(text)
            .map_err(|error| PolicyError::new(format!("it is not JSON: {error}")))?;
        let mut members = Members::of(json, "a policy")?;
        let version = members.text("Version")?.unwrap_or_else(|| FIRST_VERSION.to_owned());
        if version != FIRST_VERSION && version != VERSION_WITH_VARIABLES {
            return Err(PolicyError::new(format!(
                "the Version \"{version}\" is not supported: write \"{VERSION_WITH_VARIABLES}\""
            )));
        }
        members.text("Id")?;
        let elements = match members.take("Statement") {
            Some(Json::List(list)) if list.is_empty() => {
                return Err(PolicyError::new("Statement must not be empty"));
            }
            Some(Json::List(list)) => list,
            Some(single) => vec![single],
            None if kind == Kind::Resource => Vec::new(),
            None => return Err(PolicyError::new("Statement is missing")),
        };
        members.finish()?;
        let mut ids = BTreeSet::new();
        let mut statements = Vec::with_capacity(elements.len());
        for (position, json) in elements.into_iter().enumerate() {
            let parsed = Statement::parse(json, kind, &version, &mut ids);
            let parsed =
                parsed.map_err(|error| error.at(&format!("Statement {}", position + 1)))?;
            statements.extend(parsed.filter(|parsed| !parsed.actions.are_of_other_services()));
        }
        let keys = statements.iter().flat_map(Statement::keys).cloned().collect();
        Ok(Policy { statements, keys })
    }

    /// Whether a condition or a variable refers to a key.
    pub fn uses_condition_key(&self, key: &Key) -> bool {
        self.keys.contains(key)
    }

    /// The parts of all its resources between their wildcards and variables.
    pub fn resource_literals(&self) -> impl Iterator<Item = &str> {
        self.statements.iter().flat_map(|it| &it.resources).flat_map(Pattern::literals)
    }

    /// Whether a statement with the given effect applies to a request.
    pub(crate) fn has_matching_statement(
        &self,
        effect: Effect,
        user: &User,
        request: &Request<'_>,
    ) -> bool {
        let mut statements = self.statements.iter().filter(|statement| statement.effect == effect);
        statements.any(|statement| statement.applies_to(user, request))
    }

    /// For each statement with the given effect that can apply, its conditions that depend on more than the user and
    /// the region. The context of `request` has only the region.
    pub(crate) fn open_conditions(
        &self,
        effect: Effect,
        user: &User,
        request: &Request<'_>,
    ) -> Vec<Vec<String>> {
        let statements = self.statements.iter().filter(|statement| statement.effect == effect);
        statements.filter_map(|statement| statement.open_conditions(user, request)).collect()
    }
}

/// Removes the member `name` or its negation `Not<name>`, of which exactly one must exist. The flag is true for the
/// negation.
fn take_or_negation(members: &mut Members, name: &str) -> Result<(Json, bool), PolicyError> {
    let other = format!("Not{name}");
    match (members.take(name), members.take(&other)) {
        (Some(json), None) => Ok((json, false)),
        (None, Some(json)) => Ok((json, true)),
        (None, None) => Err(PolicyError::new(format!("{name} is missing"))),
        (Some(_), Some(_)) => {
            Err(PolicyError::new(format!("{name} and {other} cannot be combined")))
        }
    }
}

impl Statement {
    /// Returns `None` for a well-formed statement about other services that uses an unsupported feature.
    fn parse(
        json: Json,
        kind: Kind,
        version: &str,
        ids: &mut BTreeSet<String>,
    ) -> Result<Option<Self>, PolicyError> {
        let mut members = Members::of(json, "a statement")?;
        if let Some(id) = members.text("Sid")?.filter(|id| !id.is_empty())
            && !ids.insert(id.clone())
        {
            return Err(PolicyError::new(format!("the Sid \"{id}\" appears twice")));
        }
        let effect = match members.text("Effect")?.as_deref() {
            Some("Allow") => Effect::Allow,
            Some("Deny") => Effect::Deny,
            Some(other) => {
                return Err(PolicyError::new(format!(
                    "the Effect \"{other}\" is neither \"Allow\" nor \"Deny\""
                )));
            }
            None => return Err(PolicyError::new("Effect is missing")),
        };
        let principals = match kind {
            Kind::Resource => {
                let (json, negated) = take_or_negation(&mut members, "Principal")?;
                Some(Principals::parse(json, negated)?)
            }
            Kind::Identity => None,
        };
        let (json, is_negated) = take_or_negation(&mut members, "Action")?;
        let names = texts(json, "Action")?;
        let actions = Actions::parse(&names, is_negated)?;
        let (json, is_negated) = take_or_negation(&mut members, "Resource")?;
        let resources = texts(json, "Resource")?;
        resources.iter().try_for_each(|text| check_resource(text))?;
        let conditions = match members.take("Condition") {
            Some(json) => condition_operators(json)?,
            None => Vec::new(),
        };
        if kind == Kind::Identity
            && ["Principal", "NotPrincipal"].iter().any(|name| members.take(name).is_some())
        {
            return Err(PolicyError::new("only the policy of a resource names a Principal"));
        }
        members.finish()?;
        let parsed = patterns(&resources).and_then(|resources| {
            let conditions = parse_conditions(conditions)?;
            let parsed =
                Statement { effect, principals, actions, resources, is_negated, conditions };
            parsed.check_keys(kind, version).map(|()| parsed)
        });
        if actions.are_of_other_services() { Ok(parsed.ok()) } else { parsed.map(Some) }
    }

    /// Refuses variables and condition keys that a document of this kind and version cannot have.
    fn check_keys(&self, kind: Kind, version: &str) -> Result<(), PolicyError> {
        if version == FIRST_VERSION && self.has_variables() {
            return Err(PolicyError::new(format!(
                "variables need \"Version\": \"{VERSION_WITH_VARIABLES}\""
            )));
        }
        if kind == Kind::Resource && self.has_s3_keys() {
            return Err(PolicyError::new(
                "the condition key \"s3:prefix\" is supported only in the policy of an identity",
            ));
        }
        Ok(())
    }

    fn has_s3_keys(&self) -> bool {
        self.keys().any(|key| *key == Key::S3Prefix)
    }

    fn keys(&self) -> impl Iterator<Item = &Key> {
        let of_resources = self.resources.iter().flat_map(Pattern::variables);
        of_resources.chain(self.conditions.iter().flat_map(Condition::keys))
    }

    fn has_variables(&self) -> bool {
        let in_resources = self.resources.iter().flat_map(Pattern::variables).next().is_some();
        // A condition's own key is the first of its keys.
        in_resources || self.conditions.iter().any(|condition| condition.keys().nth(1).is_some())
    }

    fn applies_to(&self, user: &User, request: &Request<'_>) -> bool {
        let context_keys = RequestContext { sender: user.context_keys(), request: request.context };
        let is_for_every_item = !request.context.get(&Key::EveryItem).is_empty();
        let selects_items = |key: &Key| matches!(key, Key::LeadingKeys | Key::Attributes);
        let holds = |condition: &Condition| {
            // The request accesses every item, so an allow that is limited to some items does not
            // apply, whereas a deny of any item does.
            if is_for_every_item && condition.keys().any(selects_items) {
                return self.effect == Effect::Deny;
            }
            condition.holds(&context_keys, self.effect)
        };
        self.covers(user, request, &context_keys) && self.conditions.iter().all(holds)
    }

    /// Returns `None` if the statement cannot apply.
    fn open_conditions(&self, user: &User, request: &Request<'_>) -> Option<Vec<String>> {
        let context_keys = RequestContext { sender: user.context_keys(), request: request.context };
        if !self.covers(user, request, &context_keys) {
            return None;
        }
        let mut open = Vec::new();
        for condition in &self.conditions {
            if condition.keys().any(Key::depends_on_request) {
                open.push(format!("{condition:?}"));
            } else if !condition.holds(&context_keys, self.effect) {
                return None;
            }
        }
        Some(open)
    }

    /// Whether the statement names the request's action, user and resource.
    fn covers(
        &self,
        user: &User,
        request: &Request<'_>,
        context_keys: &RequestContext<'_>,
    ) -> bool {
        let include = |principals: &Principals| principals.include(user, self.effect);
        self.actions.contains(request.action)
            && self.principals.as_ref().is_none_or(include)
            && self.applies_to_resource(request, context_keys)
    }

    fn applies_to_resource(
        &self,
        request: &Request<'_>,
        context_keys: &RequestContext<'_>,
    ) -> bool {
        // An allow must match every object under the prefix, whereas a deny applies if it matches
        // any object. `NotResource` reverses both rules.
        let extent = match (self.effect, self.is_negated) {
            (Effect::Allow, false) | (Effect::Deny, true) => Extent::Every,
            (Effect::Allow, true) | (Effect::Deny, false) => Extent::AtLeastOne,
        };
        let matches = |pattern: &Pattern| {
            if request.action.is_on_objects() {
                pattern.matches_arns_under(request.resource, extent, context_keys)
            } else {
                pattern.matches(request.resource, context_keys)
            }
        };
        match Match::any(self.resources.iter().map(matches)) {
            Match::Yes => !self.is_negated,
            Match::No => self.is_negated,
            // The excluded resources are unknown, so an allow does not apply and a deny does.
            Match::Unresolved => self.is_negated && self.effect == Effect::Deny,
        }
    }
}

fn check_resource(text: &str) -> Result<(), PolicyError> {
    if text != "*" && !text.starts_with("arn:") {
        return Err(PolicyError::new(format!(
            "the Resource \"{text}\" is neither an ARN nor \"*\""
        )));
    }
    Ok(())
}

fn patterns(resources: &[String]) -> Result<Vec<Pattern>, PolicyError> {
    resources.iter().map(|text| Pattern::parse(text, Style::LIKE)).collect()
}

/// The operators of `Condition`, each with its keys and their values.
fn condition_operators(json: Json) -> Result<Vec<(String, Members)>, PolicyError> {
    let of_operator = |(operator, keys): (String, Json)| match Members::of(keys, "a condition") {
        Ok(keys) => Ok((operator, keys)),
        Err(error) => Err(error.at(&format!("Condition {operator}"))),
    };
    Members::of(json, "Condition")?.into_inner().into_iter().map(of_operator).collect()
}

fn parse_conditions(elements: Vec<(String, Members)>) -> Result<Vec<Condition>, PolicyError> {
    let mut conditions = Vec::new();
    for (operator, keys) in elements {
        let place = |error: PolicyError| error.at(&format!("Condition {operator}"));
        let parsed = Operator::parse(&operator)?;
        for (key, values) in keys.into_inner() {
            conditions.push(Condition::parse(parsed, &key, values).map_err(place)?);
        }
    }
    Ok(conditions)
}
