//! The context of an operation, apart from its request.

/// Where a request is served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestContext {
    /// The name of the serving region, which appears in every ARN.
    pub region: String,
    /// The host and port of this node, which DescribeEndpoints returns.
    pub endpoint: String,
    /// Whether an import or export needs a policy that allows its `s3:` actions. A deny always applies.
    pub require_s3_permissions: bool,
}
