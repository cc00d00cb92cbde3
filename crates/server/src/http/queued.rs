//! Drops a request whose client leaves while it waits for admission.
//!
//! Tested by `http/tests.rs`.

use super::OperationResponse;
use crate::listener::client_left;
use http::request::Parts;
use meridian_api::overloaded_error;
use meridian_api::timing::{self, Stage};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// Runs a request to its end once any part of it has been admitted.
pub(super) async fn unless_client_leaves<F>(
    head: &Parts,
    mut handling: Pin<Box<F>>,
) -> OperationResponse
where
    F: Future<Output = OperationResponse> + ?Sized,
{
    let mut departure = None;
    poll_fn(|cx| {
        let handled = handling.as_mut().poll(cx);
        if handled.is_ready() || timing::current_stage() != Stage::Queued {
            return handled;
        }
        let departure = departure.get_or_insert_with(|| Box::pin(client_left(head)));
        if departure.as_mut().poll(cx).is_ready() {
            return Poll::Ready(OperationResponse::of(&overloaded_error()));
        }
        Poll::Pending
    })
    .await
}
