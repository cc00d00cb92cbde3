//! Tests of `calls`.

use super::table::ROUTES;
use super::*;
use crate::backend::{AdminCall, DrillCall};
use crate::notice::{NOTICES_PATH, Notices};
use crate::types::{ComparisonsQuery, DigestQuery, FailbackRequest, PageQuery};
use meridian_control::identities::AdminPermission;
use serde_json::json;

#[test]
fn segments_and_queries_are_escaped() {
    let query = PageQuery { partition: 7, after: Some("a+/=&b".to_owned()) };
    assert_eq!(
        entries("{index}", "a.b-c_d/é", &query).request.path,
        "/admin/entries/%7Bindex%7D/a.b-c_d%2F%C3%A9?partition=7&after=a%2B%2F%3D%26b"
    );
    assert_eq!(digest("t", &DigestQuery::default()).request.path, "/admin/digest/t");
    assert_eq!(regions().request.path, "/admin/regions");
}

fn parsed(call: RawCall) -> ParsedCall {
    parse(&call.method, &call.path.parse().unwrap(), &call.body.unwrap_or_default()).unwrap()
}

/// A path that matches the template.
fn example_path(template: &str) -> String {
    template.replace("{kind}", "role").replace(['{', '}'], "")
}

/// The smallest value that has every required field of the schema.
fn example_value(schema: &Value, description: &Value) -> Value {
    if let Some(reference) = schema["$ref"].as_str() {
        return example_value(description.pointer(&reference[1..]).unwrap(), description);
    }
    if let Some(constant) = schema.get("const").or(schema["enum"].get(0)) {
        return constant.clone();
    }
    if let Some(alternative) = schema["oneOf"].get(0).or(schema["anyOf"].get(0)) {
        return example_value(alternative, description);
    }
    match schema["type"].as_str().or(schema["type"][0].as_str()) {
        Some("object") => {
            let required = schema["required"].as_array().into_iter().flatten();
            let field = |name: &Value| {
                let name = name.as_str().unwrap();
                (name.to_owned(), example_value(&schema["properties"][name], description))
            };
            Value::Object(required.map(field).collect())
        }
        Some("array") => json!([]),
        Some("boolean") => json!(false),
        Some("integer" | "number") => json!(1),
        _ => json!("text"),
    }
}

#[test]
fn every_route_of_a_node_is_parsed() {
    let description: Value = serde_json::from_str(crate::OPENAPI).unwrap();
    for route in ROUTES {
        let operations = &description["paths"][route.path.replace("{kind}", "role")];
        let operation = &operations[route.method.as_str().to_lowercase()];
        let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
        let mut body =
            if schema.is_null() { json!({}) } else { example_value(schema, &description) };
        // The schemas do not show that these routes need a holder, or the range of an RPO limit.
        if route.path == "/admin/key/add" || route.path.starts_with("/admin/policy/") {
            body["user"] = json!("alice");
        }
        if let Some(limit) = body.get_mut("rpo_limit_ms") {
            *limit = Value::Null;
        }
        let query = "partition=1&vault=v&cluster=c&region=r&number=1";
        let uri = format!("{}?{query}", example_path(route.path)).parse().unwrap();
        let result = parse(&route.method, &uri, &body);
        if route.path.starts_with("/admin/router/") {
            assert_eq!(result, Err(Unroutable::NotFound));
        } else {
            assert!(result.is_ok(), "{} {body}: {result:?}", route.path);
        }
    }
}

#[test]
fn no_path_matches_two_routes() {
    for route in ROUTES {
        let segments = route::decode_path(&example_path(route.path));
        let matching =
            ROUTES.iter().filter(|other| other.match_path(&route.method, &segments).is_some());
        assert_eq!(matching.map(|other| other.path).collect::<Vec<_>>(), [route.path]);
    }
}

#[test]
fn only_changes_to_regions_and_routes_are_fenced() {
    let failback = fail_back_region("a", &FailbackRequest::default());
    let call = Box::new(AdminCall::RegionRestore { region: "a".to_owned(), force: false });
    let fenced = parsed(failback.for_drill("d").request);
    assert_eq!(fenced.action, DrillCall::Fenced { drill: "d".to_owned(), call }.into());
    assert_eq!(fenced.permission, AdminPermission::Operate);
    let notices = parsed(post_notices(&Notices::default()).for_drill("d").request);
    assert!(matches!(notices.action, Action::Call(AdminCall::Notices(_))));
    assert!(notices.is_routers_only);
}

#[test]
fn the_read_permission_does_not_reveal_item_keys() {
    let permission = |keys| parsed(comparisons(&ComparisonsQuery { keys }).request).permission;
    assert_eq!(permission(false), AdminPermission::Read);
    assert_eq!(permission(true), AdminPermission::Operate);
}

#[test]
fn changes_and_reads_of_items_are_audited() {
    for (method, path, expected) in [
        (Method::GET, "/admin/status", false),
        (Method::GET, "/admin/dump/t", true),
        (Method::GET, "/admin/%64ump/t", true),
        (Method::GET, "/admin/dump/t/unknown", true),
        (Method::GET, "/admin/unknown", false),
        (Method::POST, "/admin/backup-plans/preview", true),
        (Method::POST, "/admin/unknown", true),
        (Method::POST, NOTICES_PATH, false),
    ] {
        assert_eq!(is_audited(&method, path), expected, "{method} {path}");
    }
}
