//! The flags that say what the monitor measures: a cluster from its file, or any store from its regional endpoints.
//!
//! # Invariants
//!
//! - A store that `--endpoint` describes has no nodes, so no admin call can be sent to it.
//!
//! Tested below.

use anyhow::{Context as _, ensure};
use clap::Args;
use meridian_client::aws_credentials::Credentials;
use meridian_client::aws_endpoint::{self, AwsService};
use meridian_client::cluster_file::{Cluster, Region};
use meridian_client::http::authority;

/// The prefix of the variables that hold a key for the monitor alone.
const KEY_PREFIX: &str = "MONITOR";
/// A record names its region by one byte.
const REGIONS_MAX: usize = 256;

#[derive(Debug, Clone, Args)]
pub struct TargetArgs {
    /// Send the load to this load balancer or DNS name instead of the cluster file's routers. It may lead to routers, or
    /// directly to the regions.
    #[arg(long, value_name = "URL", value_parser = url)]
    via: Option<String>,
    /// The endpoint of a region, or aws:REGION; repeat it for each region. It replaces the cluster file, and the monitor
    /// then uses only the DynamoDB API.
    #[arg(
        long = "endpoint",
        value_name = "REGION=URL",
        value_parser = regional_endpoint,
        requires = "via",
        conflicts_with = "cluster_secret_file"
    )]
    endpoints: Vec<RegionalEndpoint>,
    /// The AWS profile that signs the requests [default: $MONITOR_AWS_ACCESS_KEY_ID or $AWS_ACCESS_KEY_ID; with
    /// --endpoint, also the other sources of AWS's tools].
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
}

#[derive(Debug, Clone)]
struct RegionalEndpoint {
    region: String,
    /// May have the form `aws:REGION`.
    url: String,
}

fn url(text: &str) -> Result<String, String> {
    if aws_endpoint::named_region(text).is_some() {
        return Ok(text.to_owned());
    }
    crate::cli::args::url(text)
}

fn regional_endpoint(text: &str) -> Result<RegionalEndpoint, String> {
    if let Some(region) = aws_endpoint::region_of(text) {
        return Ok(RegionalEndpoint { region, url: url(text)? });
    }
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    match text.split_once('=') {
        Some((region, address)) if !region.is_empty() && region.bytes().all(is_valid) => {
            Ok(RegionalEndpoint { region: region.to_owned(), url: url(address)? })
        }
        Some(_) | None => {
            Err("give a region and its URL, such as eu-west-1=https://eu.db.example".to_owned())
        }
    }
}

impl TargetArgs {
    /// Whether the flags replace the cluster file.
    pub fn has_endpoints(&self) -> bool {
        !self.endpoints.is_empty()
    }

    /// The regions of `--endpoint`, in the order in which they first appear.
    fn regions(&self) -> anyhow::Result<Vec<Region>> {
        let mut regions: Vec<Region> = Vec::new();
        for endpoint in &self.endpoints {
            let url = self.resolve(&endpoint.url)?;
            let address = authority(&url)?;
            let has_address = |region: &&Region| {
                region.endpoints.iter().any(|url| authority(url).is_ok_and(|it| it == address))
            };
            if let Some(other) = regions.iter().find(has_address) {
                ensure!(
                    other.name == endpoint.region,
                    "--endpoint gives {url} for both {} and {}; each region needs its own",
                    other.name,
                    endpoint.region
                );
            }
            match regions.iter_mut().find(|region| region.name == endpoint.region) {
                Some(region) => region.endpoints.push(url),
                None => regions.push(Region {
                    name: endpoint.region.clone(),
                    endpoints: vec![url],
                    nodes: Vec::new(),
                }),
            }
        }
        ensure!(regions.len() <= REGIONS_MAX, "--endpoint names more than {REGIONS_MAX} regions");
        Ok(regions)
    }

    /// The URL of `--via`.
    pub(super) fn load_balancer(&self) -> anyhow::Result<Option<String>> {
        self.via.as_deref().map(|url| self.resolve(url)).transpose()
    }

    /// The store that the flags describe.
    pub(super) fn store(&self) -> anyhow::Result<Cluster> {
        let router = self.load_balancer()?.context("--endpoint needs --via")?;
        Ok(Cluster {
            router,
            router_regional: None,
            router_admin: None,
            router_admins: Vec::new(),
            router_is_balancer: false,
            control: None,
            regions: self.regions()?,
            secret: None,
        })
    }

    fn resolve(&self, url: &str) -> anyhow::Result<String> {
        aws_endpoint::resolve(url, AwsService::DynamoDb, self.profile.as_deref())
    }

    /// With `--profile` or `--endpoint`, finds a key as `migrate` does. Otherwise only the variables count, so that a
    /// cluster is not sent the key of an unrelated AWS account.
    pub(super) async fn credentials(&self) -> anyhow::Result<Credentials> {
        if self.profile.is_none() && !self.has_endpoints() {
            return Credentials::of_variables(KEY_PREFIX);
        }
        self.load_credentials().await.context("the monitor has no credentials")
    }

    async fn load_credentials(&self) -> anyhow::Result<Credentials> {
        let mut credentials = Credentials::find(self.profile.as_deref(), KEY_PREFIX)?;
        let mut urls = self.endpoints.iter().map(|endpoint| &endpoint.url);
        if let Some(url) = urls.find(|url| aws_endpoint::region_of(url).is_some()) {
            credentials = credentials.for_url(url, None);
        }
        credentials.key().await?;
        Ok(credentials)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn regions(endpoints: &str) -> anyhow::Result<Vec<Region>> {
        let endpoints = endpoints.split(' ').map(|text| regional_endpoint(text).unwrap()).collect();
        TargetArgs { via: None, endpoints, profile: None }.regions()
    }

    #[test]
    fn a_region_can_have_several_endpoints_but_shares_none() {
        let found = regions("b=http://b1 a=http://a b=http://b2").unwrap();
        assert_eq!(Vec::from_iter(found.iter().map(|region| &region.name)), ["b", "a"]);
        assert_eq!(found[0].endpoints, ["http://b1", "http://b2"]);
        let error = regions("a=http://x b=http://x:80/").unwrap_err();
        assert!(error.to_string().contains("for both a and b"), "{error}");
    }

    #[test]
    fn only_an_endpoint_of_aws_implies_its_region() {
        for text in ["aws:r", "https://dynamodb.r.amazonaws.com", "r=aws:r", "r=https://db/"] {
            assert_eq!(regional_endpoint(text).unwrap().region, "r");
        }
        for text in ["r", "https://db", "https://db/?a=http://b", "=http://db", "r=db:80", "r="] {
            assert!(regional_endpoint(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_url_that_could_put_a_secret_into_the_reports_is_refused() {
        for text in ["https://user:password@db", "https://db/?token=secret"] {
            assert!(url(text).is_err(), "{text}");
        }
    }
}
