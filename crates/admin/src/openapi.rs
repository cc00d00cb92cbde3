//! Generates `openapi.json` from the routes and their types. Only tests compile this, so that the binary needs no
//! schema library.

use crate::body::Body;
use crate::error::ErrorResponse;
use http::Method;
use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, ReplaceBoolSchemas};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};

pub struct Route {
    pub name: &'static str,
    pub summary: &'static str,
    pub method: Method,
    pub path: &'static str,
    pub request: Option<BodyType>,
    pub response: BodyType,
}

pub struct BodyType {
    reference: fn(&mut SchemaGenerator) -> Schema,
    schema: fn(&mut SchemaGenerator) -> Schema,
}

impl BodyType {
    pub fn of<T: Body + JsonSchema>() -> BodyType {
        BodyType { reference: SchemaGenerator::subschema_for::<T>, schema: T::json_schema }
    }

    fn content(&self, generator: &mut SchemaGenerator) -> Value {
        let mut schema = (self.reference)(generator);
        json!({"application/json": {"schema": schema.ensure_object()}})
    }
}

pub fn description(routes: &[Route], secret_header: &str) -> Value {
    // Generators reject boolean schemas and some defaults.
    let mut generator = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .with_transform(ReplaceBoolSchemas::default())
        .with_transform(RecursiveTransform(|schema: &mut Schema| drop(schema.remove("default"))))
        .into_generator();
    let mut paths = json!({});
    for route in routes {
        // As a parameter, the kind would make the paths of regions and keys ambiguous.
        let kinds: &[&str] =
            if route.path.contains("{kind}") { &["user", "group", "role"] } else { &["holder"] };
        for kind in kinds {
            let path = route.path.replace("{kind}", kind);
            let name = route.name.replace("holder", kind);
            paths[&path][route.method.as_str().to_lowercase()] =
                operation(route, &name, &path, &mut generator);
        }
    }
    let error = BodyType::of::<ErrorResponse>().content(&mut generator);
    let mut schemas = generator.take_definitions(true);
    schemas.sort_keys();
    schemas.values_mut().for_each(repeat_shared_fields);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Meridian admin API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The admin API of nodes and routers. Later releases may add fields, states and error codes.",
        },
        "security": [{"clusterSecret": []}, {}],
        "paths": paths,
        "components": {
            "securitySchemes": {"clusterSecret": {"type": "apiKey", "in": "header", "name": secret_header}},
            "responses": {"Error": {"description": "An error. After a 5xx, the outcome is unknown.", "content": error}},
            "schemas": schemas,
        },
    })
}

/// Generators ignore the fields beside a `oneOf`, so each alternative repeats them.
fn repeat_shared_fields(schema: &mut Value) {
    let Value::Object(shared) = schema["properties"].clone() else { return };
    let required = schema["required"].as_array().cloned().unwrap_or_default();
    for variant in schema.get_mut("oneOf").and_then(Value::as_array_mut).into_iter().flatten() {
        variant["properties"].as_object_mut().unwrap().extend(shared.clone());
        variant["required"].as_array_mut().unwrap().extend(required.clone());
    }
}

fn operation(route: &Route, name: &str, path: &str, generator: &mut SchemaGenerator) -> Value {
    let mut operation = json!({"operationId": name, "summary": route.summary});
    if path.starts_with("/admin/router/") {
        operation["tags"] = json!(["router"]);
        operation["description"] = json!("Served by routers, not by nodes.");
    }
    let segments = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let segment =
        |name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}});
    let mut parameters: Vec<Value> = segments.map(segment).collect();
    match &route.request {
        Some(query) if route.method == Method::GET => {
            let query = (query.schema)(generator).to_value();
            for (name, schema) in query["properties"].as_object().unwrap() {
                let required =
                    query["required"].as_array().is_some_and(|all| all.contains(&json!(name)));
                parameters.push(
                    json!({"name": name, "in": "query", "required": required, "schema": schema}),
                );
            }
        }
        Some(body) => {
            operation["requestBody"] = json!({"required": true, "content": body.content(generator)})
        }
        None => {}
    }
    if !parameters.is_empty() {
        operation["parameters"] = parameters.into();
    }
    operation["responses"] = json!({
        "200": {"description": "Success.", "content": route.response.content(generator)},
        "default": {"$ref": "#/components/responses/Error"},
    });
    operation
}
