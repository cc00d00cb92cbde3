//! Checks the types against `samples/0.3.0.json`, which `tests/support/admin_samples.py` recorded from that release.
//!
//! Nothing was recorded from 0.1.0 and 0.2.0. Their responses are approximated by removing from the recorded ones the
//! fields that their source code does not write.

use crate::body::Body;
use crate::calls;
use crate::error::{ErrorCode, ErrorResponse};
use crate::openapi::Route;
use crate::types::{ClusterStatus, NodeState};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Deserialize)]
struct Sample {
    request: Value,
    status: u16,
    response: Value,
}

/// By the name of the route, which a colon and the name of a case may follow.
fn samples() -> BTreeMap<String, Sample> {
    serde_json::from_str(include_str!("../../samples/0.3.0.json")).unwrap()
}

fn route(sample: &str) -> Option<Route> {
    calls::all().into_iter().find(|route| sample.split(':').next() == Some(route.name))
}

/// Asserts that `new` has every field of `old`, with the same value and in the same order.
fn assert_keeps(old: &Value, new: &Value, place: &str) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let kept = new.keys().filter(|name| old.contains_key(*name));
            assert_eq!(Vec::from_iter(old.keys()), Vec::from_iter(kept), "{place}");
            old.iter()
                .for_each(|(name, old)| assert_keeps(old, &new[name], &format!("{place}.{name}")));
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            old.iter().zip(new).for_each(|(old, new)| assert_keeps(old, new, place));
        }
        _ => assert_eq!(old, new, "{place}"),
    }
}

#[test]
fn recorded_requests_and_responses_keep_their_fields() {
    for (name, sample) in samples().into_iter().filter(|(_, sample)| sample.status == 200) {
        let route = route(&name).expect(&name);
        assert_keeps(
            &sample.response,
            &(route.response.round_trip)(&sample.response).expect(&name),
            &name,
        );
        if let Some(request) = route.request.filter(|_| sample.request.is_object()) {
            assert_keeps(
                &sample.request,
                &(request.round_trip)(&sample.request).expect(&name),
                &name,
            );
        }
    }
}

#[test]
fn fields_that_earlier_releases_lack_are_optional() {
    let mut samples = samples();
    for (name, object, fields) in [
        ("status", "", "feature_level unrouted_partitions rpo_limits identities"),
        ("status", "/nodes/0", "incarnation version feature_level_max wrong_clock"),
        ("status", "/partitions/0", "state parent start end bytes requests_per_s"),
        ("status", "/partitions/0", "learners replaces asleep has_majority"),
        ("tables", "/tables/0", "rpo_limit_ms consistency witness"),
        ("list_regions", "", "version applied tables_digest votes_settled region_failure_policy"),
        ("list_regions", "/regions/0", "incarnation silent_ms round_trip_ms votes rival"),
        ("list_regions", "/regions/0", "endpoints survivors_equal"),
        ("tasks", "/tasks/0", "finished panics last_error_age_s last_error"),
        ("evacuate_region", "/proof/0", "table_name"),
        ("fail_back_region", "", "made_meanwhile"),
        ("add_region", "", "warnings"),
        ("fill_region", "", "problem"),
    ] {
        let response = &mut samples.get_mut(name).unwrap().response;
        for field in fields.split(' ') {
            response
                .pointer_mut(object)
                .unwrap()
                .as_object_mut()
                .unwrap()
                .remove(field)
                .expect(field);
        }
        (route(name).unwrap().response.round_trip)(response).expect(name);
    }
}

#[test]
fn a_later_release_may_add_fields_and_states_but_not_omit_a_field() {
    let mut status = samples().remove("status").unwrap().response;
    status["added_later"] = json!(1);
    status["nodes"][0]["state"] = json!("Paused");
    assert_eq!(
        ClusterStatus::from_json(&status).unwrap().nodes[0].state,
        NodeState::Other("Paused".to_owned())
    );
    status["nodes"][0].as_object_mut().unwrap().remove("alive");
    assert_eq!(ClusterStatus::from_json(&status).unwrap_err().to_string(), "missing field `alive`");
}

#[test]
fn recorded_errors_get_the_code_that_names_their_sample() {
    let samples = samples();
    for (name, sample) in samples.iter().filter(|(_, sample)| sample.status != 200) {
        let error = ErrorResponse::read(sample.status, sample.response.to_string().as_bytes());
        let code = error.code.unwrap();
        assert_eq!(*name, format!("error:{code}"));
        if code == ErrorCode::AlreadyBootstrapped {
            assert_eq!(json!(error.cluster_id), samples["status"].response["cluster_id"]);
        }
    }
}

#[test]
fn the_message_is_ignored_if_there_is_a_code() {
    let error =
        ErrorResponse::read(404, br#"{"error": "there is no table t", "code": "not_found"}"#);
    assert_eq!(error.code, Some(ErrorCode::NotFound));
    assert_eq!(
        ErrorResponse::read(503, b"starting"),
        ErrorResponse::new(ErrorCode::Unavailable, "starting")
    );
}
