//! Authenticates requests against the access keys from the credentials file and from the cluster.
//!
//! # Invariants
//!
//! - A request is authenticated before its body is parsed. Every check that needs no body precedes reading the body.
//! - A secret is never printed.
//!
//! Tested below, by `http/tests.rs` over sockets, and by `meridian-wire` with AWS's published
//! examples.

pub use meridian_config::Credentials;

use http::request::Parts;
use meridian_api::identities::KnownKey;
use meridian_wire::ApiError;
use meridian_wire::sigv4::{
    Expected, Header, RequestSignature, SignedRequest, check_claims, parse, verify,
};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// Tells whether a name is one of the cluster's regions.
pub type IsRegion = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Looks up an access key of the cluster by its id. An error explains why the node cannot tell whether the key exists.
pub type FindKey = Arc<dyn Fn(&str) -> Result<Option<Arc<KnownKey>>, String> + Send + Sync>;

/// Checks the signatures of one endpoint.
pub struct Signatures {
    /// The keys of the credentials file, if there is one.
    credentials: Option<Credentials>,
    find_cluster_key: FindKey,
    region: String,
    is_region: IsRegion,
}

impl Signatures {
    /// Checks client requests against the access keys of a file, if there is one, and against those of the cluster. A
    /// signature's scope may name any region of the cluster, because after a failover a router forwards requests that
    /// were signed for the previous region.
    pub fn new(
        credentials: Option<Credentials>,
        find_cluster_key: FindKey,
        region: &str,
        is_region: IsRegion,
    ) -> Self {
        Signatures { credentials, find_cluster_key, region: region.to_owned(), is_region }
    }

    /// Checks requests of operators, which are signed for any region, against the access keys of the cluster.
    pub fn for_operators(find_cluster_key: FindKey) -> Self {
        let is_region: IsRegion = Arc::new(|_| true);
        Signatures { credentials: None, find_cluster_key, region: String::new(), is_region }
    }

    /// A key of the file is found without consulting the cluster, unless the request names a region that the node does
    /// not know.
    fn find(&self, id: &str, is_region_known: bool) -> Result<Option<Arc<KnownKey>>, String> {
        match self.credentials.as_ref().and_then(|credentials| credentials.get(id)) {
            Some(key) if is_region_known => Ok(Some(key)),
            file_key => (self.find_cluster_key)(id).map(|cluster_key| file_key.or(cluster_key)),
        }
    }

    /// Performs all checks of a signature that do not need the body. The scope must name `service`.
    pub fn claim(&self, head: &Parts, service: &'static str) -> Result<Claim, Refused> {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.claim_at(head, service, u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    fn claim_at(&self, head: &Parts, service: &'static str, now_ms: u64) -> Result<Claim, Refused> {
        let presented =
            parse_signature(head).map_err(|error| Refused { error, access_key: None })?;
        let signed_region = &presented.scope.region;
        let region = if (self.is_region)(signed_region) {
            signed_region.clone()
        } else {
            self.region.clone()
        };
        // Look the key up only once, because the keys may be replaced concurrently.
        let known =
            self.find(&presented.access_key, region == *signed_region).map_err(|reason| {
                let access_key = Some(loggable_id(&presented.access_key, false));
                Refused { error: ApiError::ServiceUnavailable(reason), access_key }
            })?;
        let lookup = |_: &str| known.as_ref().map(|known| known.credential.clone());
        let expected = Expected { region: &region, service, now_ms };
        let checked = check_claims(&presented, &expected, &lookup);
        let checked = checked.and_then(|_| match &known {
            Some(key) if key.until_ms.is_none_or(|end| now_ms < end) => Ok(Arc::clone(key)),
            Some(_) => {
                let text = "The security token included in the request is expired";
                Err(ApiError::ExpiredToken(text.to_owned()))
            }
            None => Err(ApiError::InternalServerError),
        });
        match checked {
            Ok(key) => Ok(Claim { presented, key, region, service, now_ms }),
            Err(error) => {
                let access_key = Some(loggable_id(&presented.access_key, known.is_some()));
                Err(Refused { error, access_key })
            }
        }
    }
}

/// The signature that a request presents, unverified.
pub fn parse_signature(head: &Parts) -> Result<RequestSignature, ApiError> {
    parse(&signed_request(head, &headers_of(head), &[]))
}

fn headers_of(head: &Parts) -> Vec<Header<'_>> {
    let headers = head.headers.iter();
    headers.map(|(name, value)| (name.as_str(), text_of(value.as_bytes()))).collect()
}

/// As `from_utf8_lossy`, which is slower for valid text.
fn text_of(bytes: &[u8]) -> Cow<'_, str> {
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// The access key id as it may be logged. An unknown id is truncated, because it may be a secret entered by mistake.
fn loggable_id(access_key: &str, is_known: bool) -> String {
    const LOGGED_CHARACTERS_MAX: usize = 8;
    if is_known {
        return access_key.to_owned();
    }
    access_key.chars().take(LOGGED_CHARACTERS_MAX).chain(['…']).collect()
}

fn signed_request<'a>(
    head: &'a Parts,
    headers: &'a [Header<'a>],
    body: &'a [u8],
) -> SignedRequest<'a> {
    SignedRequest {
        method: head.method.as_str(),
        path: head.uri.path(),
        query: head.uri.query().unwrap_or_default(),
        headers,
        body,
    }
}

/// A request that was refused for its signature.
#[derive(Debug)]
pub struct Refused {
    pub error: ApiError,
    /// The access key id that the request named, as it may be logged.
    pub access_key: Option<String>,
}

/// The sender that a request claims. Everything except the signature has been validated.
pub struct Claim {
    presented: RequestSignature,
    key: Arc<KnownKey>,
    region: String,
    service: &'static str,
    now_ms: u64,
}

/// The verified signer of a request.
#[derive(Clone)]
pub struct Signed {
    pub key: Arc<KnownKey>,
    pub access_key: String,
}

impl Claim {
    /// Verifies the signature, and returns the signer. `head` must be the one that made the claim.
    pub fn verify_signature(self, head: &Parts, body: &[u8]) -> Result<Signed, Refused> {
        let headers = headers_of(head);
        let request = signed_request(head, &headers, body);
        let region = self.region.as_str();
        let service = self.service;
        let now_ms = self.now_ms;
        let expected = Expected { region, service, now_ms };
        let lookup = |_: &str| Some(self.key.credential.clone());
        match verify(&request, &self.presented, &expected, &lookup) {
            Ok(access_key) => Ok(Signed { key: self.key, access_key }),
            Err(error) => Err(Refused { error, access_key: Some(self.presented.access_key) }),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use http::request::Builder;
    use meridian_wire::sigv4::{Scope, canonical_request, format_time, sign};
    use std::path::Path;

    const FILE: &str = "[[credential]]\naccess_key_id = \"AKID\"\nsecret_access_key = \"hush\"\n";
    const SERVICE: &str = "dynamodb";
    const NOW_S: u64 = 1_440_938_160;

    /// Knows one access key.
    pub(crate) fn signatures() -> Signatures {
        let keys = Credentials::parse(FILE, Path::new("")).unwrap();
        with(Some(keys), Arc::new(|_| Ok(None)))
    }

    fn with(credentials: Option<Credentials>, find_cluster_key: FindKey) -> Signatures {
        let is_region: IsRegion = Arc::new(|name| name == "eu-west-1");
        Signatures::new(credentials, find_cluster_key, "us-east-1", is_region)
    }

    fn of_operation(operation: &str) -> Builder {
        http::Request::post("/").header("x-amz-target", format!("DynamoDB_20120810.{operation}"))
    }

    /// A request of DynamoDB that is signed now.
    pub(crate) fn signed_for(operation: &str, secret: &str, body: &str) -> http::Request<()> {
        signed_now(of_operation(operation), secret, SERVICE, body).body(()).unwrap()
    }

    /// Signs a request with the headers that it has so far.
    pub(crate) fn signed_now(request: Builder, secret: &str, service: &str, body: &str) -> Builder {
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        sign_request(request, secret, "us-east-1", service, body, now_s)
    }

    /// A signed request for ListTables.
    fn signed(secret: &str, region: &str, body: &str, at_s: u64) -> http::Request<()> {
        sign_request(of_operation("ListTables"), secret, region, SERVICE, body, at_s)
            .body(())
            .unwrap()
    }

    fn sign_request(
        request: Builder,
        secret: &str,
        region: &str,
        service: &str,
        body: &str,
        at_s: u64,
    ) -> Builder {
        let time = format_time(at_s);
        let scope = Scope {
            day: time[..8].to_owned(),
            region: region.to_owned(),
            service: service.to_owned(),
            terminator: "aws4_request".to_owned(),
        };
        let request = request.header("host", "db.test").header("x-amz-date", &time);
        let (head, ()) = request.body(()).unwrap().into_parts();
        let headers = headers_of(&head);
        let mut names: Vec<String> = headers.iter().map(|(name, _)| (*name).to_owned()).collect();
        names.sort();
        let canonical =
            canonical_request(&signed_request(&head, &headers, body.as_bytes()), &names);
        let signature = sign(&canonical, secret, &time, &scope);
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential=AKID/{scope}, SignedHeaders={}, Signature={signature}",
            names.join(";")
        );
        let request = Builder::new().method(head.method.clone()).uri(head.uri.clone());
        let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, &**value));
        request.header("authorization", authorization)
    }

    fn check(request: http::Request<()>, body: &str) -> Result<(), ApiError> {
        let (head, ()) = request.into_parts();
        prove_at(&signatures(), &head, body, NOW_S * 1000)
    }

    fn prove_at(
        signatures: &Signatures,
        head: &Parts,
        body: &str,
        now_ms: u64,
    ) -> Result<(), ApiError> {
        let claim = signatures.claim_at(head, SERVICE, now_ms);
        let signed = claim.and_then(|claim| claim.verify_signature(head, body.as_bytes()));
        signed.map(drop).map_err(|refused| refused.error)
    }

    #[test]
    fn access_keys_of_the_cluster_count_beside_the_file_until_their_end() {
        let file_key = Credentials::parse(FILE, Path::new("")).unwrap().get("AKID").unwrap();
        let key = KnownKey { until_ms: Some(NOW_S * 1000 + 1), ..(*file_key).clone() };
        let find_cluster_key: FindKey = {
            let key = Arc::new(key);
            Arc::new(move |id| Ok((id == "AKID").then(|| Arc::clone(&key))))
        };
        let (head, ()) = signed("hush", "us-east-1", "{}", NOW_S).into_parts();
        let other = FILE.replace("AKID", "OTHER");
        let other = Credentials::parse(&other, Path::new("")).unwrap();
        for credentials in [None, Some(other)] {
            let signatures = with(credentials, Arc::clone(&find_cluster_key));
            assert!(prove_at(&signatures, &head, "{}", NOW_S * 1000).is_ok());
            let ended = prove_at(&signatures, &head, "{}", NOW_S * 1000 + 1);
            assert!(matches!(ended, Err(ApiError::ExpiredToken(_))), "{ended:?}");
        }
    }

    #[test]
    fn a_node_that_cannot_know_a_key_or_a_region_is_unavailable() {
        let unavailable = Err(ApiError::ServiceUnavailable("joining".to_owned()));
        let check = |credentials, region| {
            let (head, ()) = signed("hush", region, "{}", NOW_S).into_parts();
            let signatures = with(credentials, Arc::new(|_| Err("joining".to_owned())));
            prove_at(&signatures, &head, "{}", NOW_S * 1000)
        };
        assert_eq!(check(None, "us-east-1"), unavailable);
        assert_eq!(check(signatures().credentials, "us-east-1"), Ok(()));
        assert_eq!(check(signatures().credentials, "ap-south-1"), unavailable);
    }

    #[test]
    fn only_what_is_rightly_signed_passes() {
        assert_eq!(check(signed("hush", "us-east-1", "{}", NOW_S), "{}"), Ok(()));
        assert_eq!(check(signed("hush", "eu-west-1", "{}", NOW_S), "{}"), Ok(()));
        let refused = [
            (signed("hash", "us-east-1", "{}", NOW_S), "{}", "does not match"),
            (signed("hush", "us-east-1", "{}", NOW_S), "{\"Limit\":1}", "does not match"),
            (signed("hush", "mars", "{}", NOW_S), "{}", "not 'mars'"),
            (signed("hush", "us-east-1", "{}", NOW_S - 1000), "{}", "Signature expired"),
        ];
        for (request, body, reason) in refused {
            let error = check(request, body).unwrap_err();
            assert!(matches!(&error, ApiError::InvalidSignature(text) if text.contains(reason)));
        }
        let bare = http::Request::post("/").body(()).unwrap();
        assert_eq!(check(bare, "{}"), Err(ApiError::MissingAuthenticationToken));
    }

    #[test]
    fn what_needs_no_body_is_refused_without_it() {
        let refused = |request: http::Request<()>| {
            let (head, ()) = request.into_parts();
            signatures()
                .claim_at(&head, SERVICE, NOW_S * 1000)
                .err()
                .map(|refused| refused.access_key)
        };
        assert_eq!(refused(signed("hash", "us-east-1", "{}", NOW_S)), None);
        let late = signed("hush", "us-east-1", "{}", NOW_S - 1000);
        assert_eq!(refused(late), Some(Some("AKID".to_owned())));
        let mut other = signed("hush", "us-east-1", "{}", NOW_S);
        let signed_region =
            other.headers()["authorization"].to_str().unwrap().replace("AKID", "a-secret-it-is");
        other.headers_mut().insert("authorization", signed_region.parse().unwrap());
        assert_eq!(refused(other), Some(Some("a-secret…".to_owned())));
        assert_eq!(refused(http::Request::post("/").body(()).unwrap()), Some(None));
    }

    #[test]
    fn secrets_are_not_printed() {
        assert_eq!(format!("{:?}", signatures().credentials.unwrap()), "{\"AKID\"}");
    }
}
