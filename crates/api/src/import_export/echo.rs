//! The parameters that a job stores and repeats in its description.

use std::collections::BTreeMap;

use meridian_wire::json::{Array, Object, number, string};
use meridian_wire::{Fields, Node, write_item};

/// Returns a part of a request as JSON, which does not depend on the order of its members.
pub fn to_json(fields: &Fields) -> String {
    let mut out = Vec::new();
    echo(&mut out, &Node::Fields(fields.clone()));
    String::from_utf8_lossy(&out).into_owned()
}

fn echo(out: &mut Vec<u8>, node: &Node) {
    match node {
        Node::Text(text) => string(out, text),
        Node::Number(value) => match u64::try_from(*value) {
            Ok(value) => number(out, value),
            Err(_) => out.extend_from_slice(value.to_string().as_bytes()),
        },
        Node::Flag(flag) => out.extend_from_slice(if *flag { b"true" } else { b"false" }),
        Node::List(list) => {
            let mut array = Array::open(out);
            list.iter().for_each(|one| echo(array.element(), one));
            array.close();
        }
        Node::Fields(fields) => {
            let mut object = Object::open(out);
            for name in fields.present_names() {
                if let Some(value) = fields.get(name) {
                    echo(object.key(name), value);
                }
            }
            object.close();
        }
        Node::Map(entries) => {
            let sorted: BTreeMap<_, _> = entries.iter().map(|(key, value)| (key, value)).collect();
            let mut object = Object::open(out);
            sorted.into_iter().for_each(|(key, value)| echo(object.key(key), value));
            object.close();
        }
        Node::Item(item) => write_item(out, item.peek()),
        // No stored parameter has these types.
        Node::Decimal(_) | Node::Bytes(_) | Node::Value(_) => {
            out.extend_from_slice(b"null");
        }
    }
}
