//! What a client is told when a request on items fails.

use std::sync::Arc;

use meridian_wire::{ApiError, Fault, Retry};

use crate::backend::{BackendError, Exceeded};
use crate::errors::backend_error;
use crate::transactions::transact::CancelReason;
use crate::transactions::transaction::cancellation_error;

#[test]
fn an_unknown_outcome_is_a_server_error_that_says_so() {
    for error in [
        BackendError::Timeout,
        BackendError::Internal,
        BackendError::Unavailable { maybe_applied: true },
    ] {
        let row = backend_error(error).row();
        assert_eq!((row.name, row.fault), ("InternalServerError", Fault::Server));
        assert_eq!(row.retry, Retry::Unknown);
    }
}

#[test]
fn what_was_not_applied_can_be_sent_again() {
    for (error, name) in [
        (BackendError::Unavailable { maybe_applied: false }, "ServiceUnavailableException"),
        (BackendError::ShortOfDisk, "ServiceUnavailableException"),
        (BackendError::ArchiveUnreadable("denied".to_owned()), "ServiceUnavailableException"),
        (BackendError::NoQuorum, "ServiceUnavailableException"),
        (BackendError::RpoLimit, "ServiceUnavailableException"),
        (BackendError::Overloaded, "ThrottlingException"),
        (BackendError::Throttled, "ProvisionedThroughputExceededException"),
    ] {
        let row = backend_error(error).row();
        assert_eq!((row.name, row.retry), (name, Retry::Later));
    }
    let gone = backend_error(BackendError::ResourceNotFound);
    assert_eq!(gone, ApiError::ResourceNotFound("Requested resource not found".into()));
}

#[test]
fn a_limit_of_throughput_cancels_a_transaction() {
    for (on_demand, code, text) in [
        (false, "ProvisionedThroughputExceeded", "The level of configured provisioned"),
        (true, "ThrottlingError", "Throughput exceeds the maximum OnDemandThroughput"),
    ] {
        let limit =
            Exceeded { resource: "arn".to_owned(), of_index: false, of_writes: true, on_demand };
        let reasons = vec![None, Some(CancelReason::Exceeded(Arc::new(limit)))];
        let told = cancellation_error(reasons, &[false, false]);
        let ApiError::TransactionCanceled(reasons) = told else { panic!("{told:?}") };
        assert_eq!((reasons[0].code, reasons[1].code), ("None", code));
        assert!(reasons[1].message.as_deref().is_some_and(|told| told.starts_with(text)));
    }
}
