//! The host names of AWS's services, including those for FIPS and dual-stack.
//!
//! # Invariants
//!
//! - No setting changes a URL that the user gave, as in AWS's SDKs. Settings apply to the form `aws:REGION`.
//!
//! Source: AWS SDKs and Tools Reference Guide, "Dual-stack and FIPS endpoints" and "Service-specific endpoints".
//! Tested below.

use crate::aws_profile::{Environment, Profile};

/// For each partition of AWS: the start of its regions' names, its domain, and its dual-stack domain.
const PARTITIONS: [(&str, &str, &str); 7] = [
    ("cn-", "amazonaws.com.cn", "api.amazonwebservices.com.cn"),
    ("eusc-", "amazonaws.eu", "api.amazonwebservices.eu"),
    ("us-iso-", "c2s.ic.gov", "api.aws.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov", "api.aws.scloud"),
    ("eu-isoe-", "cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov", "api.aws.hci.ic.gov"),
    COMMERCIAL,
];
const COMMERCIAL: (&str, &str, &str) = ("", "amazonaws.com", "api.aws");
/// The labels before the region. Other hosts in these domains, such as load balancers, belong to AWS's customers.
const LABELS: [&str; 6] = ["dynamodb", "ddb", "streams-dynamodb", "kinesis", "lambda", "sts"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AwsService {
    DynamoDb,
    Streams,
    Kinesis,
    Lambda,
    Sts,
}

impl AwsService {
    /// The service's name in AWS settings.
    fn id(self) -> &'static str {
        match self {
            AwsService::DynamoDb => "dynamodb",
            AwsService::Streams => "dynamodb_streams",
            AwsService::Kinesis => "kinesis",
            AwsService::Lambda => "lambda",
            AwsService::Sts => "sts",
        }
    }
}

/// What the endpoints of different services have in common.
struct Location {
    region: String,
    is_fips: bool,
    is_dual_stack: bool,
}

impl Location {
    /// Parses an endpoint's URL, and also returns whether the host is a public endpoint of DynamoDB.
    fn of(url: &str) -> Option<(Location, bool)> {
        let host = url.parse::<http::Uri>().ok()?.host()?.to_ascii_lowercase();
        let without_domain = |domain: &str| host.strip_suffix(domain)?.strip_suffix('.');
        let (name, is_dual_stack) = PARTITIONS.iter().find_map(|(_, domain, dual_stack)| {
            without_domain(domain)
                .map(|it| (it, false))
                .or(without_domain(dual_stack).map(|it| (it, true)))
        })?;
        let vpc_name = name.strip_suffix(".vpce");
        let mut labels = vpc_name.unwrap_or(name).rsplit('.');
        let region = labels.next()?.to_owned();
        let label = labels.next()?;
        let is_fips = label.ends_with("-fips");
        let label = label.trim_end_matches("-fips");
        let is_dynamodb = vpc_name.is_none() && matches!(label, "dynamodb" | "ddb");
        LABELS
            .contains(&label)
            .then_some((Location { region, is_fips, is_dual_stack }, is_dynamodb))
    }

    fn url(&self, service: AwsService) -> String {
        let Location { region, is_fips, is_dual_stack } = self;
        let partition = PARTITIONS.into_iter().find(|(start, ..)| region.starts_with(start));
        let (_, domain, dual_stack) = partition.unwrap_or(COMMERCIAL);
        let label = match service {
            AwsService::Streams if *is_dual_stack => "streams-dynamodb",
            AwsService::Streams => "streams.dynamodb",
            other => other.id(),
        };
        // In GovCloud, the ordinary endpoints of these services are those for FIPS.
        let is_implied =
            region.starts_with("us-gov-") && !is_dual_stack && service != AwsService::Lambda;
        let fips = if *is_fips && !is_implied { "-fips" } else { "" };
        format!(
            "https://{label}{fips}.{region}.{}",
            if *is_dual_stack { dual_stack } else { domain }
        )
    }
}

/// The region of the form `aws:REGION`.
pub fn named_region(url: &str) -> Option<&str> {
    let is_valid = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    url.strip_prefix("aws:").filter(|region| !region.is_empty() && region.bytes().all(is_valid))
}

/// The region, if `url` is an endpoint of AWS or has the form `aws:REGION`.
pub fn region_of(url: &str) -> Option<String> {
    named_region(url).map(str::to_owned).or_else(|| Some(Location::of(url)?.0.region))
}

/// The URL to call for `url`, which may have the form `aws:REGION`. For Streams, `url` may be DynamoDB's endpoint.
pub fn resolve(url: &str, service: AwsService, profile: Option<&str>) -> anyhow::Result<String> {
    if let Some(region) = named_region(url) {
        return Ok(configured(
            &Profile::read(&Environment::of_process(), profile)?,
            service,
            region,
        ));
    }
    Ok(match Location::of(url) {
        Some((location, true)) if service == AwsService::Streams => location.url(service),
        _ => url.to_owned(),
    })
}

/// The URL that the settings select for a service.
pub(crate) fn configured(profile: &Profile, service: AwsService, region: &str) -> String {
    if !profile.is_enabled("ignore_configured_endpoint_urls")
        && let Some(url) = profile.endpoint_url(service.id())
    {
        return url;
    }
    let location = Location {
        region: region.to_owned(),
        is_fips: profile.is_enabled("use_fips_endpoint"),
        is_dual_stack: profile.is_enabled("use_dualstack_endpoint"),
    };
    location.url(service)
}

#[cfg(test)]
mod tests {
    use super::AwsService::{DynamoDb, Kinesis, Lambda, Streams, Sts};
    use super::*;

    #[test]
    fn an_endpoint_of_dynamodb_names_its_region_and_that_of_streams() {
        for (host, streams) in [
            ("dynamodb.r.amazonaws.com:443", "streams.dynamodb.r.amazonaws.com"),
            ("dynamodb-fips.r.amazonaws.com", "streams.dynamodb-fips.r.amazonaws.com"),
            ("dynamodb.r.api.aws", "streams-dynamodb.r.api.aws"),
            ("dynamodb-fips.r.api.aws/", "streams-dynamodb-fips.r.api.aws"),
            ("123456789012.ddb.r.amazonaws.com", "streams.dynamodb.r.amazonaws.com"),
            ("v.dynamodb.r.vpce.amazonaws.com", "v.dynamodb.r.vpce.amazonaws.com"),
        ] {
            let url = format!("https://{host}");
            assert_eq!(region_of(&url).unwrap(), "r");
            assert_eq!(resolve(&url, DynamoDb, None).unwrap(), url);
            assert_eq!(resolve(&url, Streams, None).unwrap(), format!("https://{streams}"));
        }
        assert_eq!(region_of("aws:eu-west-1").unwrap(), "eu-west-1");
        for other in ["https://dynamodb.r.example.com", "https://a.elb.r.amazonaws.com", "aws:a/b"]
        {
            assert_eq!(region_of(other), None);
            assert_eq!(resolve(other, Streams, None).unwrap(), other);
        }
    }

    #[test]
    fn variables_take_precedence_over_the_profile() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "[default]\nuse_fips_endpoint = true\nservices = s\n[services s]\nkinesis =\n  endpoint_url = https://k";
        std::fs::write(&file, text).unwrap();
        let path = file.path().to_str().unwrap();
        let none = ("", "");
        let dual_stack = ("AWS_USE_DUALSTACK_ENDPOINT", "True");
        for (variable, service, region, host) in [
            (none, Sts, "r", "sts-fips.r.amazonaws.com"),
            (none, Sts, "us-gov-1", "sts.us-gov-1.amazonaws.com"),
            (none, Lambda, "us-gov-1", "lambda-fips.us-gov-1.amazonaws.com"),
            (dual_stack, Lambda, "r", "lambda-fips.r.api.aws"),
            (("AWS_USE_FIPS_ENDPOINT", "false"), Sts, "cn-1", "sts.cn-1.amazonaws.com.cn"),
            (none, Kinesis, "r", "k"),
            (("AWS_ENDPOINT_URL", "https://all"), Kinesis, "r", "all"),
            (("AWS_ENDPOINT_URL_DYNAMODB_STREAMS", "https://s"), Streams, "r", "s"),
        ] {
            let files =
                [("AWS_CONFIG_FILE", path), ("AWS_SHARED_CREDENTIALS_FILE", path), variable];
            let profile = Profile::read(&Environment::of(&files), None).unwrap();
            assert_eq!(configured(&profile, service, region), format!("https://{host}"));
        }
    }
}
