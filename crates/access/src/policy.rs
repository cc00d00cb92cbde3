//! A policy: statements that allow or deny actions on resources under conditions.

use std::collections::BTreeSet;

use crate::action::{Action, Actions, is_only_bulk_put};
use crate::condition::Condition;
use crate::context::{Context, Facts, Key};
use crate::document::{Members, PolicyError, texts};
use crate::effect::Effect;
use crate::json::Json;
use crate::operator::Operator;
use crate::pattern::{Extent, Match, Pattern, Style};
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
    /// Its ARN; `*` for what is about no resource. For an action on objects it is a prefix of ARNs: an
    /// allow must cover every possible object under it, and a deny of any of them applies.
    pub resource: &'a str,
    pub context: &'a Context,
}

/// A document that was read and checked.
#[derive(Debug, Clone, PartialEq)]
pub struct Policy {
    statements: Vec<Statement>,
    /// What their conditions and variables ask about.
    keys: BTreeSet<Key>,
    /// The positions in the document, from 0, of the statements that older versions cannot parse.
    extended: Vec<usize>,
}

#[derive(Debug, Clone, PartialEq)]
struct Statement {
    effect: Effect,
    /// None in the policy of an identity.
    principals: Option<Principals>,
    actions: Actions,
    names_bulk_put: bool,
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
        let mut extended = Vec::new();
        for (position, json) in stated.into_iter().enumerate() {
            let read = Statement::parse(json, kind, &version, &mut ids);
            let read = read.map_err(|error| error.at(&format!("Statement {}", position + 1)))?;
            if read.as_ref().is_none_or(Statement::has_s3_keys) {
                extended.push(position);
            }
            statements.extend(read.filter(|read| !read.actions.are_of_other_services()));
        }
        let keys = statements.iter().flat_map(Statement::keys).cloned().collect();
        Ok(Policy { statements, keys, extended })
    }

    /// The positions, from 0, of the statements for which older versions refuse the whole document. In
    /// the policy of a resource they are all about other services, and have no effect.
    pub fn extended_statements(&self) -> &[usize] {
        &self.extended
    }

    /// Whether a statement names an action of bulk put in a way that older versions refuse.
    pub fn names_bulk_put(&self) -> bool {
        self.statements.iter().any(|statement| statement.names_bulk_put)
    }

    /// Whether a condition or a variable asks about a key.
    pub fn asks_about(&self, key: &Key) -> bool {
        self.keys.contains(key)
    }

    /// Whether a statement of that effect is about a request.
    pub(crate) fn has_matching_statement(
        &self,
        effect: Effect,
        user: &User,
        request: &Request<'_>,
    ) -> bool {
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
    /// Returns none for a well-formed statement about other services that uses what is not supported.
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
        let names = texts(json, "Action")?;
        let actions = Actions::parse(&names, all_but)?;
        let names_bulk_put = names.iter().any(|pattern| is_only_bulk_put(pattern));
        let (json, all_but) = one_of(&mut members, "Resource")?;
        let resources = texts(json, "Resource")?;
        resources.iter().try_for_each(|text| check_resource(text))?;
        let conditions = match members.take("Condition") {
            Some(json) => stated_conditions(json)?,
            None => Vec::new(),
        };
        if kind == Kind::Identity
            && ["Principal", "NotPrincipal"].iter().any(|name| members.take(name).is_some())
        {
            return Err(PolicyError::new("only the policy of a resource names a Principal"));
        }
        members.finish()?;
        let read = patterns(&resources).and_then(|resources| {
            let conditions = parse_conditions(conditions)?;
            let read = Statement {
                effect,
                principals,
                actions,
                names_bulk_put,
                resources,
                all_but,
                conditions,
            };
            read.check_keys(kind, version).map(|()| read)
        });
        if actions.are_of_other_services() { Ok(read.ok()) } else { read.map(Some) }
    }

    /// Refuses variables and condition keys that a document of this kind and version cannot have.
    fn check_keys(&self, kind: Kind, version: &str) -> Result<(), PolicyError> {
        if version == FIRST && self.has_variables() {
            return Err(PolicyError::new(format!(
                "variables need \"Version\": \"{WITH_VARIABLES}\""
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

    fn is_about(&self, user: &User, request: &Request<'_>) -> bool {
        let facts = Facts { sender: user.facts(), request: request.context };
        let include = |principals: &Principals| principals.include(user, self.effect);
        let is_for_every_item = !request.context.get(&Key::EveryItem).is_empty();
        let selects_items = |key: &Key| matches!(key, Key::LeadingKeys | Key::Attributes);
        let holds = |condition: &Condition| {
            // An allow must cover every item, and a deny only one.
            if is_for_every_item && condition.keys().any(selects_items) {
                return self.effect == Effect::Deny;
            }
            condition.holds(&facts, self.effect)
        };
        self.actions.contain(request.action)
            && self.principals.as_ref().is_none_or(include)
            && self.is_about_resource(request, &facts)
            && self.conditions.iter().all(holds)
    }

    fn is_about_resource(&self, request: &Request<'_>, facts: &Facts<'_>) -> bool {
        // An allow must cover every object and a deny only one; `NotResource` reverses that.
        let extent = match (self.effect, self.all_but) {
            (Effect::Allow, false) | (Effect::Deny, true) => Extent::Every,
            (Effect::Allow, true) | (Effect::Deny, false) => Extent::AtLeastOne,
        };
        let fits = |pattern: &Pattern| {
            if request.action.is_on_objects() {
                pattern.fits_arns_under(request.resource, extent, facts)
            } else {
                pattern.fits(request.resource, facts)
            }
        };
        match Match::any(self.resources.iter().map(fits)) {
            Match::Yes => !self.all_but,
            Match::No => self.all_but,
            // What is excepted is not known: then nothing is allowed, and everything is denied.
            Match::Unresolved => self.all_but && self.effect == Effect::Deny,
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
fn stated_conditions(json: Json) -> Result<Vec<(String, Members)>, PolicyError> {
    let of_operator = |(operator, keys): (String, Json)| match Members::of(keys, "a condition") {
        Ok(keys) => Ok((operator, keys)),
        Err(error) => Err(error.at(&format!("Condition {operator}"))),
    };
    Members::of(json, "Condition")?.into_inner().into_iter().map(of_operator).collect()
}

fn parse_conditions(stated: Vec<(String, Members)>) -> Result<Vec<Condition>, PolicyError> {
    let mut conditions = Vec::new();
    for (operator, keys) in stated {
        let place = |error: PolicyError| error.at(&format!("Condition {operator}"));
        let read = Operator::parse(&operator)?;
        for (key, values) in keys.into_inner() {
            conditions.push(Condition::parse(read, &key, values).map_err(place)?);
        }
    }
    Ok(conditions)
}
