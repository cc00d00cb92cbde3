//! Authenticates requests against the access keys from the credentials file and from the cluster.
//!
//! # Invariants
//!
//! - A request is checked before its body is parsed, and before it is read as far as that is possible.
//! - A secret is never printed.
//!
//! Tested below, by `http/tests.rs` over sockets, and by `meridian-wire` with AWS's published
//! examples.

mod file;

use http::request::Parts;
use meridian_api::identities::KnownKey;
use meridian_wire::ApiError;
use meridian_wire::sigv4::{Expected, Presented, SignedRequest, check_claims, parse, verify};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{SystemTime, UNIX_EPOCH};

/// Access keys by their id.
type Keys = BTreeMap<String, Arc<KnownKey>>;

/// The access keys of a file; clones share them.
#[derive(Clone)]
pub struct Credentials(Arc<RwLock<Keys>>);

impl Credentials {
    /// Reads a TOML file of `[[credential]]` tables, and the policies that they name.
    ///
    /// Fails with what is wrong; a secret is never part of the text.
    pub fn read(path: &Path) -> Result<Self, String> {
        let text = meridian_client::operator_file::read(path)
            .map_err(|e| format!("cannot be read: {e}"))?;
        let folder = path.parent().unwrap_or(Path::new(""));
        file::parse(&text, folder).map(|keys| Credentials(Arc::new(RwLock::new(keys))))
    }

    pub fn get(&self, key: &str) -> Option<Arc<KnownKey>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(key).cloned()
    }

    fn all(&self) -> Keys {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Takes the access keys of `other` instead of the own ones, in all clones.
    pub fn replace(&self, other: &Credentials) {
        let new = other.all();
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = new;
    }
}

impl PartialEq for Credentials {
    fn eq(&self, other: &Self) -> bool {
        self.all() == other.all()
    }
}

impl Eq for Credentials {}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.all().keys()).finish()
    }
}

/// Tells whether a name is one of the cluster's regions.
pub type IsRegion = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Finds an access key that the cluster keeps, by its id. An error says why the node cannot tell whether it exists.
pub type FindKey = Arc<dyn Fn(&str) -> Result<Option<Arc<KnownKey>>, String> + Send + Sync>;

/// Checks the signatures of one endpoint.
pub struct Signatures {
    /// Those of the file; none where there is no file.
    credentials: Option<Credentials>,
    /// Those of the cluster.
    kept: FindKey,
    region: String,
    is_region: IsRegion,
}

impl Signatures {
    /// Checks requests of clients against the access keys of a file, if there is one, and against those of the
    /// cluster. A scope must name the endpoint's own region, or another one of the cluster: a router passes on what
    /// was signed for the region that it left.
    pub fn new(
        credentials: Option<Credentials>,
        kept: FindKey,
        region: &str,
        is_region: IsRegion,
    ) -> Self {
        Signatures { credentials, kept, region: region.to_owned(), is_region }
    }

    /// Checks requests of operators, which are signed for any region, against the access keys of the cluster.
    pub fn of_operators(kept: FindKey) -> Self {
        let is_region: IsRegion = Arc::new(|_| true);
        Signatures { credentials: None, kept, region: String::new(), is_region }
    }

    /// A key of the file needs nothing of the cluster, unless the request names a region that the node does not know.
    fn find(&self, id: &str, is_region_known: bool) -> Result<Option<Arc<KnownKey>>, String> {
        match self.credentials.as_ref().and_then(|credentials| credentials.get(id)) {
            Some(key) if is_region_known => Ok(Some(key)),
            of_file => (self.kept)(id).map(|kept| of_file.or(kept)),
        }
    }

    /// Refuses a request that cannot be rightly signed, whatever its body is. The scope must name `service`.
    pub fn claim(&self, head: &Parts, service: &'static str) -> Result<Claim, Refused> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.claim_at(head, service, u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn claim_at(&self, head: &Parts, service: &'static str, now_ms: u64) -> Result<Claim, Refused> {
        let headers = headers_of(head);
        let presented = parse(&signed_request(head, &headers, &[]))
            .map_err(|error| Refused { error, access_key: None })?;
        let named = &presented.scope.region;
        let region = if (self.is_region)(named) { named.clone() } else { self.region.clone() };
        // Looked up once: the keys may be exchanged meanwhile.
        let known = self.find(&presented.access_key, region == *named).map_err(|why| {
            let access_key = Some(shown(&presented.access_key, false));
            Refused { error: ApiError::ServiceUnavailable(why), access_key }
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
            Ok(key) => Ok(Claim { headers, presented, key, region, service, now_ms }),
            Err(error) => {
                let access_key = Some(shown(&presented.access_key, known.is_some()));
                Err(Refused { error, access_key })
            }
        }
    }
}

/// The signature that a request presents, unverified.
pub(crate) fn presented(head: &Parts) -> Result<Presented, ApiError> {
    parse(&signed_request(head, &headers_of(head), &[]))
}

fn headers_of(head: &Parts) -> Vec<(String, String)> {
    let headers = head.headers.iter();
    headers.map(|(name, value)| (name.as_str().to_owned(), text_of(value.as_bytes()))).collect()
}

/// As `from_utf8_lossy`, which is slower for valid text.
fn text_of(bytes: &[u8]) -> String {
    str::from_utf8(bytes)
        .map_or_else(|_| String::from_utf8_lossy(bytes).into_owned(), str::to_owned)
}

/// The access key id as it may be logged. One that is not known may be a secret that was put in its place.
fn shown(access_key: &str, is_known: bool) -> String {
    const SHOWN: usize = 8;
    if is_known {
        return access_key.to_owned();
    }
    access_key.chars().take(SHOWN).chain(['…']).collect()
}

fn signed_request<'a>(
    head: &'a Parts,
    headers: &'a [(String, String)],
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
    /// The access key id that it named, as it may be logged.
    pub access_key: Option<String>,
}

/// The sender that a request claims. Everything except the signature has been validated.
pub struct Claim {
    headers: Vec<(String, String)>,
    presented: Presented,
    key: Arc<KnownKey>,
    region: String,
    service: &'static str,
    now_ms: u64,
}

/// Who has signed a request.
#[derive(Clone)]
pub struct Signed {
    pub key: Arc<KnownKey>,
    pub access_key: String,
}

impl Claim {
    /// Refuses a request that is not rightly signed; tells who signed it.
    pub fn prove(self, head: &Parts, body: &[u8]) -> Result<Signed, Refused> {
        let request = signed_request(head, &self.headers, body);
        let (region, service, now_ms) = (self.region.as_str(), self.service, self.now_ms);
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

    const FILE: &str = "[[credential]]\naccess_key_id = \"AKID\"\nsecret_access_key = \"hush\"\n";
    const SERVICE: &str = "dynamodb";
    const NOW_S: u64 = 1_440_938_160;

    /// Knows one access key.
    pub(crate) fn signatures() -> Signatures {
        let keys = file::parse(FILE, Path::new("")).unwrap();
        with(Some(Credentials(Arc::new(RwLock::new(keys)))), Arc::new(|_| Ok(None)))
    }

    fn with(credentials: Option<Credentials>, kept: FindKey) -> Signatures {
        let is_region: IsRegion = Arc::new(|name| name == "eu-west-1");
        Signatures::new(credentials, kept, "us-east-1", is_region)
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
        sign_request(request, (secret, "us-east-1", service), body, now_s)
    }

    /// A signed request for ListTables.
    fn signed(secret: &str, region: &str, body: &str, at_s: u64) -> http::Request<()> {
        sign_request(of_operation("ListTables"), (secret, region, SERVICE), body, at_s)
            .body(())
            .unwrap()
    }

    fn sign_request(
        request: Builder,
        (secret, region, service): (&str, &str, &str),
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
        let mut names: Vec<String> = headers.iter().map(|(name, _)| name.clone()).collect();
        names.sort();
        let canonical =
            canonical_request(&signed_request(&head, &headers, body.as_bytes()), &names);
        let signature = sign(&canonical, secret, &time, &scope);
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential=AKID/{scope}, SignedHeaders={}, Signature={signature}",
            names.join(";")
        );
        let request = Builder::new().method(head.method).uri(head.uri);
        let request = headers.iter().fold(request, |it, (name, value)| it.header(name, value));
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
        let signed = claim.and_then(|claim| claim.prove(head, body.as_bytes()));
        signed.map(drop).map_err(|refused| refused.error)
    }

    #[test]
    fn access_keys_of_the_cluster_count_beside_the_file_until_their_end() {
        let of_file = file::parse(FILE, Path::new("")).unwrap().remove("AKID").unwrap();
        let key = KnownKey { until_ms: Some(NOW_S * 1000 + 1), ..(*of_file).clone() };
        let kept: FindKey = {
            let key = Arc::new(key);
            Arc::new(move |id| Ok((id == "AKID").then(|| Arc::clone(&key))))
        };
        let (head, ()) = signed("hush", "us-east-1", "{}", NOW_S).into_parts();
        let other = FILE.replace("AKID", "OTHER");
        let other = Credentials(Arc::new(RwLock::new(file::parse(&other, Path::new("")).unwrap())));
        for credentials in [None, Some(other)] {
            let signatures = with(credentials, Arc::clone(&kept));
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
        for (request, body, why) in refused {
            let error = check(request, body).unwrap_err();
            assert!(matches!(&error, ApiError::InvalidSignature(text) if text.contains(why)));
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
        let named =
            other.headers()["authorization"].to_str().unwrap().replace("AKID", "a-secret-it-is");
        other.headers_mut().insert("authorization", named.parse().unwrap());
        assert_eq!(refused(other), Some(Some("a-secret…".to_owned())));
        assert_eq!(refused(http::Request::post("/").body(()).unwrap()), Some(None));
    }

    #[test]
    fn secrets_are_not_printed() {
        assert_eq!(format!("{:?}", signatures().credentials.unwrap()), "{\"AKID\"}");
    }
}
