//! Reads responses that contain items in one pass, without a JSON tree.

use anyhow::{Context, anyhow};
use meridian_model::Item;
use meridian_wire::Wording;
use meridian_wire::json::{Kind, Reader};
use meridian_wire::shape::Place;
use meridian_wire::value::read_item;
use serde_json::{Value, json};

/// Visits the members of an object that are not null. `visit` returns false for one that it has not consumed.
pub fn visit_members<'a>(
    reader: &mut Reader<'a>,
    mut visit: impl FnMut(&str, &mut Reader<'a>) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    reader.enter_object()?;
    let mut first = true;
    while let Some(name) = reader.next_key(&mut first)? {
        if reader.kind()? == Kind::Null || !visit(&name, reader)? {
            reader.skip()?;
        }
    }
    Ok(())
}

/// Reads the member at a path of names, if it exists, and consumes the whole object.
pub fn read_at_path<'a, T>(
    reader: &mut Reader<'a>,
    path: &[&str],
    read: &impl Fn(&mut Reader<'a>) -> anyhow::Result<T>,
) -> anyhow::Result<Option<T>> {
    let Some((wanted, rest)) = path.split_first() else { return read(reader).map(Some) };
    let mut found = None;
    visit_members(reader, |name, reader| {
        if name == *wanted {
            found = read_at_path(reader, rest, read)?;
        }
        Ok(name == *wanted)
    })?;
    Ok(found)
}

pub fn read_elements<'a, T>(
    reader: &mut Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> anyhow::Result<T>,
) -> anyhow::Result<Vec<T>> {
    reader.enter_array()?;
    let mut all = Vec::new();
    let mut first = true;
    while reader.next_element(&mut first)? {
        all.push(read(reader)?);
    }
    Ok(all)
}

pub fn item(reader: &mut Reader<'_>) -> anyhow::Result<Item> {
    let checked = read_item(reader, Place::Field).map_err(|error| anyhow!("{error:?}"))?;
    checked.into_value().map_err(|fault| anyhow!(fault.text(Wording::Current)))
}

/// Reads a list of items. An error names the item's key.
pub fn items(reader: &mut Reader<'_>, key_names: &[String]) -> anyhow::Result<Vec<Item>> {
    read_elements(reader, |reader| {
        let start = reader.clone();
        item(reader).with_context(|| {
            invalid_item_message(start, |name| key_names.iter().any(|it| it == name))
        })
    })
}

/// Describes an item that cannot be decoded by as much of its key as can be read.
pub fn invalid_item_message(mut reader: Reader<'_>, is_key: impl Fn(&str) -> bool) -> String {
    let mut key = Value::Null;
    let _ = visit_members(&mut reader, |name, reader| {
        if is_key(name) {
            visit_members(reader, |kind, reader| {
                key[name] = json!({ kind: reader.string()? });
                Ok(true)
            })?;
        }
        Ok(is_key(name))
    });
    format!("the item with the key {key} is invalid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_invalid_item_names_its_key() {
        let page = br#"[{"id":{"S":"a"}},{"n":{"N":"1e999"},"id":{"S":"b"}}]"#;
        let error = items(&mut Reader::new(page).unwrap(), &["id".to_owned()]).unwrap_err();
        assert_eq!(error.to_string(), r#"the item with the key {"id":{"S":"b"}} is invalid"#);
    }
}
