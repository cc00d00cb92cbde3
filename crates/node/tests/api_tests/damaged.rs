//! Damages the requests of `tests/golden`: whatever comes in, the answer is the client's fault.

use crate::api_tests::golden::files;
use crate::api_tests::{Served, ask, context, make_table};
use meridian_api::handle;
use meridian_transcripts::{Part, parse};
use meridian_wire::{Fault, Operation};

/// Damages a text at a few places: removes, repeats, or replaces a character by one that JSON or
/// an expression gives a meaning.
fn damaged(text: &str, seed: &mut u64) -> String {
    let mut chars: Vec<char> = text.chars().collect();
    let mut random = |below: usize| {
        *seed =
            seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(*seed >> 33).unwrap_or_default() % below.max(1)
    };
    for _ in 0..=random(3) {
        let at = random(chars.len());
        match random(3) {
            _ if chars.is_empty() => {}
            0 => drop(chars.remove(at)),
            1 => chars.insert(at, chars[at]),
            _ => {
                chars[at] =
                    ['"', '{', '[', ']', '}', ':', ',', '0', '-', '#', '(', '\\'][random(12)]
            }
        }
    }
    chars.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_requests_are_the_clients_fault() {
    let served = Served::start(1).await;
    let mut seed = 7;
    for path in files("regions").into_iter().chain(files("")) {
        let text = std::fs::read_to_string(&path).expect("a readable file");
        for part in parse(&text).expect("a well-formed file") {
            let Part::Exchange(exchange) = part else { continue };
            for _ in 0..20 {
                let body = damaged(&exchange.request, &mut seed);
                let target = exchange.full_target();
                let answer =
                    handle(&**served.node(), &context(0), None, &target, body.as_bytes(), None)
                        .await;
                if let Err(error) = answer {
                    assert_eq!(error.row().fault, Fault::Client, "{target} {body}");
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn arbitrary_bodies_are_refused_by_the_client() {
    let served = Served::start(1).await;
    make_table(&served, "errors").await;
    for operation in Operation::ALL {
        for body in
            ["", "x", "[]", "null", "{", "{\"TableName\":{}}", "{\"TableName\":\"\\ud800\"}"]
        {
            if let Err(error) = ask(&served, operation, body).await {
                assert_eq!(error.row().fault, Fault::Client, "{operation:?} {body}");
            }
        }
    }
}
