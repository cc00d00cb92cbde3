//! A policy: statements that allow or deny actions on resources under conditions.

use std::collections::BTreeSet;

use crate::action::{Action, Actions};
use crate::condition::Condition;
use crate::context::{Context, Facts, Key};
use crate::document::{Members, PolicyError, texts};
use crate::effect::Effect;
use crate::json::Json;
use crate::operator::Operator;
use crate::pattern::{Match, Pattern, Style};
use crate::principal::Principals;
use crate::user::User;

/// Largest document, bytes (AWS: PutResourcePolicy; an identity's policies are smaller there).
pub const DOCUMENT_BYTES_MAX: usize = 20 * 1024;
/// The version of the language that knows variables.
const WITH_VARIABLES: &str = "2012-10-17";
/// The one before, and that of a document that states none.
const FIRST: &str = "2008-10-17";

/// What a policy is attached to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// It says what its owner may do.
    Identity,
    /// It says who may do what with its resource.
    Resource,
}

/// One action on one resource.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub action: Action,
    /// Its ARN; `*` for what is about no resource.
    pub resource: &'a str,
    pub context: &'a Context,
}

/// A document that was read and checked.
#[derive(Debug, Clone, PartialEq)]
pub struct Policy {
    statements: Vec<Statement>,
    /// What their conditions and variables ask about.
    keys: BTreeSet<Key>,
}

#[derive(Debug, Clone, PartialEq)]
struct Statement {
    effect: Effect,
    /// None in the policy of an identity.
    principals: Option<Principals>,
    actions: Actions,
    resources: Vec<Pattern>,
    /// All resources but those: `NotResource`.
    all_but: bool,
    conditions: Vec<Condition>,
}

impl Policy {
    /// Reads the policy of an identity, which names no principal.
    pub fn of_identity(text: &str) -> Result<Self, PolicyError> {
        Policy::parse(text, Kind::Identity)
    }

    /// Reads the policy of a resource. One without statements says nothing.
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
        let version = members.text("Version")?.unwrap_or_else(|| FIRST.to_owned());
        if version != FIRST && version != WITH_VARIABLES {
            return Err(PolicyError::new(format!(
                "the Version \"{version}\" is not supported: write \"{WITH_VARIABLES}\""
            )));
        }
        members.text("Id")?;
        let stated = match members.take("Statement") {
            Some(Json::List(list)) if list.is_empty() => {
                return Err(PolicyError::new("Statement must not be empty"));
            }
            Some(Json::List(list)) => list,
            Some(one) => vec![one],
            None if kind == Kind::Resource => Vec::new(),
            None => return Err(PolicyError::new("Statement is missing")),
        };
        members.finish()?;
        let mut ids = BTreeSet::new();
        let mut statements = Vec::with_capacity(stated.len());
        for (number, json) in (1..).zip(stated) {
            let read = Statement::parse(json, kind, &mut ids);
            let statement = read.map_err(|error| error.at(&format!("Statement {number}")))?;
            if version == FIRST && statement.has_variables() {
                return Err(PolicyError::new(format!(
                    "Statement {number}: variables need \"Version\": \"{WITH_VARIABLES}\""
                )));
            }
            statements.push(statement);
        }
        let keys = statements.iter().flat_map(Statement::keys).cloned().collect();
        Ok(Policy { statements, keys })
    }

    /// Whether a condition or a variable asks about a key.
    pub fn asks_about(&self, key: &Key) -> bool {
        self.keys.contains(key)
    }

    /// Whether a statement of that effect is about a request.
    pub(crate) fn says(&self, effect: Effect, user: &User, request: &Request<'_>) -> bool {
        let mut statements = self.statements.iter().filter(|statement| statement.effect == effect);
        statements.any(|statement| statement.is_about(user, request))
    }
}

/// Takes the one of two members that is there.
fn one_of(members: &mut Members, name: &str) -> Result<(Json, bool), PolicyError> {
    let other = format!("Not{name}");
    match (members.take(name), members.take(&other)) {
        (Some(json), None) => Ok((json, false)),
        (None, Some(json)) => Ok((json, true)),
        (None, None) => Err(PolicyError::new(format!("{name} is missing"))),
        (Some(_), Some(_)) => {
            Err(PolicyError::new(format!("{name} and {other} cannot stand together")))
        }
    }
}

impl Statement {
    fn parse(json: Json, kind: Kind, ids: &mut BTreeSet<String>) -> Result<Self, PolicyError> {
        let mut members = Members::of(json, "a statement")?;
        if let Some(id) = members.text("Sid")?.filter(|id| !id.is_empty())
            && !ids.insert(id.clone())
        {
            return Err(PolicyError::new(format!("the Sid \"{id}\" stands twice")));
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
                let (json, negated) = one_of(&mut members, "Principal")?;
                Some(Principals::parse(json, negated)?)
            }
            Kind::Identity => None,
        };
        let (json, all_but) = one_of(&mut members, "Action")?;
        let actions = Actions::parse(&texts(json, "Action")?)?;
        let actions = if all_but { actions.others() } else { actions };
        let (json, all_but) = one_of(&mut members, "Resource")?;
        let resources = texts(json, "Resource")?;
        let resources = resources.iter().map(|text| resource(text)).collect::<Result<_, _>>()?;
        let conditions = match members.take("Condition") {
            Some(json) => conditions(json)?,
            None => Vec::new(),
        };
        if kind == Kind::Identity
            && ["Principal", "NotPrincipal"].iter().any(|name| members.take(name).is_some())
        {
            return Err(PolicyError::new("only the policy of a resource names a Principal"));
        }
        members.finish()?;
        Ok(Statement { effect, principals, actions, resources, all_but, conditions })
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

    fn is_about(&self, user: &User, request: &Request<'_>) -> bool {
        let facts = Facts { sender: user.facts(), request: request.context };
        let include = |principals: &Principals| principals.include(user, self.effect);
        self.actions.contain(request.action)
            && self.principals.as_ref().is_none_or(include)
            && self.is_about_resource(request.resource, &facts)
            && self.conditions.iter().all(|condition| condition.holds(&facts, self.effect))
    }

    fn is_about_resource(&self, arn: &str, facts: &Facts<'_>) -> bool {
        match Match::any(self.resources.iter().map(|pattern| pattern.fits(arn, facts))) {
            Match::Yes => !self.all_but,
            Match::No => self.all_but,
            // What is excepted is not known: then nothing is allowed, and everything is denied.
            Match::Unresolved => self.all_but && self.effect == Effect::Deny,
        }
    }
}

fn resource(text: &str) -> Result<Pattern, PolicyError> {
    if text != "*" && !text.starts_with("arn:") {
        return Err(PolicyError::new(format!(
            "the Resource \"{text}\" is neither an ARN nor \"*\""
        )));
    }
    Pattern::parse(text, Style::LIKE)
}

fn conditions(json: Json) -> Result<Vec<Condition>, PolicyError> {
    let mut conditions = Vec::new();
    for (operator, keys) in Members::of(json, "Condition")?.into_inner() {
        let place = |error: PolicyError| error.at(&format!("Condition {operator}"));
        let read = Operator::parse(&operator)?;
        for (key, values) in Members::of(keys, "a condition").map_err(place)?.into_inner() {
            conditions.push(Condition::parse(read, &key, values).map_err(place)?);
        }
    }
    Ok(conditions)
}
