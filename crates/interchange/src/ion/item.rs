//! Converts parsed Ion values to items. Errors are the reasons for the error report.

use super::value::{Data, Value};
use meridian_base::limits::NESTING_LEVELS_MAX;
use meridian_model::{AttributeValue, Item};
use meridian_wire::{ValueFault, Wording};
use std::collections::BTreeSet;

/// The annotation of a set is this prefix followed by `SS`, `NS` or `BS`.
pub const SET_PREFIX: &str = "$dynamodb_";

pub fn from_row(row: Value) -> Result<Item, String> {
    let fields = match row.data {
        Data::Struct(fields) => fields,
        Data::Invalid(reason) => return Err(reason),
        _ => Vec::new(),
    };
    let mut items = fields.into_iter().filter(|(name, _)| name == "Item").map(|(_, it)| it.data);
    match (items.next(), items.next()) {
        (Some(Data::Struct(attributes)), None) => map(attributes, 1),
        _ => Err("The value does not have the form {Item:{...}}".to_owned()),
    }
}

pub fn map(fields: Vec<(String, Value)>, level: usize) -> Result<Item, String> {
    let mut map = Item::new();
    for (name, value) in fields {
        if name.is_empty() {
            return Err(ValueFault::EmptyName.text(Wording::Current));
        }
        if map.contains_key(&name) {
            return Err(format!("The field {name:.255} occurs twice"));
        }
        let value = attribute(value, level).map_err(|reason| match level {
            1 => format!("Attribute {name:.255}: {reason}"),
            _ => reason,
        })?;
        map.insert(name, value);
    }
    Ok(map)
}

fn attribute(value: Value, level: usize) -> Result<AttributeValue, String> {
    if level > NESTING_LEVELS_MAX {
        return Err(ValueFault::Nesting.text(Wording::Current));
    }
    if let Some(kind) = value.annotations.iter().find_map(|it| it.strip_prefix(SET_PREFIX)) {
        return set(kind, value.data);
    }
    Ok(match value.data {
        Data::Null => AttributeValue::Null,
        Data::Bool(flag) => AttributeValue::Bool(flag),
        Data::Number(number) => AttributeValue::N(number),
        Data::Text(text) => AttributeValue::S(text),
        Data::Bytes(bytes) => AttributeValue::B(bytes),
        Data::List(list) => {
            let elements = list.into_iter().map(|element| attribute(element, level + 1));
            AttributeValue::L(elements.collect::<Result<_, _>>()?)
        }
        Data::Struct(fields) => AttributeValue::M(map(fields, level + 1)?),
        Data::Invalid(reason) => return Err(reason),
    })
}

fn set(kind: &str, data: Data) -> Result<AttributeValue, String> {
    let mut set = match kind {
        "SS" => AttributeValue::Ss(BTreeSet::new()),
        "NS" => AttributeValue::Ns(BTreeSet::new()),
        "BS" => AttributeValue::Bs(BTreeSet::new()),
        _ => return Err(format!("{SET_PREFIX}{kind:.32} is not a set type; use SS, NS or BS")),
    };
    let members = match data {
        Data::List(members) if !members.is_empty() => members,
        _ => return Err(format!("{SET_PREFIX}{kind} must annotate a list that is not empty")),
    };
    for member in members {
        let is_new = match (&mut set, member.data) {
            (AttributeValue::Ss(set), Data::Text(text)) => set.insert(text),
            (AttributeValue::Ns(set), Data::Number(number)) => set.insert(number),
            (AttributeValue::Bs(set), Data::Bytes(bytes)) => set.insert(bytes),
            (_, Data::Invalid(reason)) => return Err(reason),
            _ => return Err(format!("{SET_PREFIX}{kind} contains a value of another type")),
        };
        if !is_new {
            return Err(format!("{SET_PREFIX}{kind} contains duplicates"));
        }
    }
    Ok(set)
}
