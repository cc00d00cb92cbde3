//! Refuses the control-plane calls of Terraform's AWS provider that are meant for another region.
//!
//! The provider addresses a replica by signing for its region. Other clients sign for their former region after a
//! failover and must be served, so only the `User-Agent` distinguishes the two.
//!
//! # Invariants
//!
//! - The refusal is not retryable, and never reports a table as not found, which the provider would recreate.
//!
//! Tested below, and by `tests/deploy/terraform/test_regional_endpoint.py`.

use super::target;
use crate::credentials::parse_signature;
use http::header::USER_AGENT;
use http::request::Parts;
use meridian_wire::{ApiError, Operation};

/// The products that the provider names, under Terraform and OpenTofu alike.
const PRODUCTS: [&str; 2] = ["Terraform/", "terraform-provider-aws/"];

/// The region that a control-plane call of the provider is signed for; `None` for any other request.
pub(super) fn addressed_region(head: &Parts) -> Option<String> {
    Operation::from_target(target(head)).filter(|it| !it.is_data_plane())?;
    let mut products = head.headers.get(USER_AGENT)?.to_str().ok()?.split(' ');
    products.find(|product| PRODUCTS.iter().any(|it| product.starts_with(it)))?;
    Some(parse_signature(head).ok()?.scope.region)
}

pub(super) fn wrong_region_error(signed_for: &str) -> ApiError {
    ApiError::Validation(format!(
        "This Terraform call is signed for region {signed_for}, but reached another region, where it would read or \
         change the wrong replica. Set the provider's endpoints to a router's regional listener (`listen_regional`)."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_plane_calls_of_the_provider_address_a_region() {
        let addressed = |operation: Operation, agent: &str| {
            let authorization = "AWS4-HMAC-SHA256 Credential=K/20260101/b/dynamodb/aws4_request, \
                                 SignedHeaders=host, Signature=00";
            let request = http::Request::post("/")
                .header("x-amz-target", operation.target())
                .header("x-amz-date", "20260101T000000Z")
                .header("authorization", authorization)
                .header(USER_AGENT, agent);
            addressed_region(&request.body(()).unwrap().into_parts().0)
        };
        let provider = "APN/1.0 HashiCorp/1.0 Terraform/1.11.5 terraform-provider-aws/6.46.0";
        assert_eq!(addressed(Operation::UpdateTable, provider).as_deref(), Some("b"));
        assert_eq!(addressed(Operation::DescribeTable, provider).as_deref(), Some("b"));
        assert_eq!(addressed(Operation::PutItem, provider), None);
        assert_eq!(addressed(Operation::UpdateTable, "Boto3/1.40.0 app/terraform"), None);
    }
}
