//! Finds the nodes of a cluster, and sends admin calls to a node that responds.

use super::args::{AdminArgs, ConnectionArgs, Members};
use super::receipts::Receipts;
use anyhow::{Context, bail};
use meridian_admin::assessment::assess;
use meridian_admin::calls::{self, Call};
use meridian_admin::client::{AdminClient, CallError};
use meridian_admin::health::merged_regions;
use meridian_admin::health::routers::RouterCheck;
use meridian_admin::protection::Survey;
use meridian_admin::types::{
    Fill, NodeRequest, NodeStarted, ProtectionsQuery, Regions, RegionsQuery, ReturnRequest,
    TableAssessment,
};
use meridian_admin::{Body, members, readiness};
use meridian_client::{AccessKey, Secret, cluster_file};
use meridian_derive::ThreadSafe;
use meridian_drill::GlobalOptions;
use meridian_drill::cluster::url::is_confidential;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for a read-only call to a node.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for listing the cluster's members. It is short, because a hung node delays the command by this much.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

/// The admin listeners of a cluster.
#[derive(Clone, ThreadSafe)]
pub struct Cluster {
    /// How the output for people refers to the cluster.
    name: String,
    /// The admin URLs by region. Without a cluster file, all endpoints are in one region with an empty name.
    regions: Vec<(String, Vec<String>)>,
    /// Like `regions`, but never narrowed to one region.
    all_regions: Vec<(String, Vec<String>)>,
    /// The node id for each admin URL of the cluster file.
    ids: BTreeMap<String, u64>,
    /// The region of `--in`.
    in_region: Option<String>,
    routers: Vec<String>,
    control: Option<String>,
    secret: Option<Secret>,
    /// The access key that signs the calls, in place of the secret.
    key: Option<AccessKey>,
    timeout: Duration,
    pub(super) receipts: Receipts,
}

impl Cluster {
    /// Locates the cluster of an `admin` command.
    pub async fn find(args: &AdminArgs, globals: &GlobalOptions) -> anyhow::Result<Self> {
        let mut cluster =
            Cluster::connect(&args.connection, globals, args.command.members()).await?;
        if let Some(region) = &args.in_region {
            cluster.in_region = Some(region.clone());
            cluster.restrict_to_region(region)?;
        }
        Ok(cluster)
    }

    /// Locates the cluster from the command line.
    pub async fn connect(
        args: &ConnectionArgs,
        globals: &GlobalOptions,
        members: Members,
    ) -> anyhow::Result<Self> {
        let secret = match &args.cluster_secret_file {
            None => None,
            Some(file) => match Secret::read(file) {
                Ok(secret) => Some(secret),
                Err(text) => bail!("--cluster-secret-file {} {text}", file.display()),
            },
        };
        let mut cluster = Cluster {
            name: args.endpoint.join(", "),
            regions: Vec::new(),
            all_regions: Vec::new(),
            ids: BTreeMap::new(),
            in_region: None,
            routers: args.router.clone(),
            control: None,
            secret,
            key: args.access_key_file.as_deref().map(AccessKey::read).transpose()?,
            timeout: args.timeout,
            receipts: Receipts::default(),
        };
        match (&globals.cluster, args.endpoint.is_empty()) {
            (Some(file), _) => {
                cluster.name = file.display().to_string();
                let mut file = cluster_file::Cluster::read(file)?;
                if members != Members::Listed {
                    file = cluster.with_members(file, members).await;
                }
                let admin = |r: &cluster_file::Region| {
                    (r.name.clone(), r.nodes.iter().map(|n| n.admin.clone()).collect())
                };
                cluster.regions = file.regions.iter().map(admin).collect();
                cluster.ids = file.nodes().map(|(_, node)| (node.admin.clone(), node.id)).collect();
                if cluster.routers.is_empty() {
                    cluster.routers = file.all_router_admins();
                }
                cluster.control = file.control;
            }
            (None, false) => cluster.regions.push((String::new(), args.endpoint.clone())),
            (None, true) => bail!("no cluster is specified; give --cluster DIR or --endpoint URL"),
        }
        cluster.all_regions = cluster.regions.clone();
        Ok(cluster)
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the cluster file is that of a playground, which can start its nodes.
    pub fn is_playground(&self) -> bool {
        self.control.is_some()
    }

    async fn with_members(
        &self,
        file: cluster_file::Cluster,
        wanted: Members,
    ) -> cluster_file::Cluster {
        let client = |url: &str| self.client(url, MEMBERS_TIMEOUT);
        let mut current = members::refresh_members_with(file.clone(), client).await;
        if wanted == Members::Confidential {
            for region in &mut current.regions {
                region
                    .nodes
                    .retain(|node| file.node(node.id).is_ok() || self.protects_secret(&node.admin));
            }
            current.regions.retain(|region| !region.nodes.is_empty());
        }
        if current.regions.is_empty() { file } else { current }
    }

    fn region_names(&self) -> String {
        self.regions.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Drops the nodes of all other regions.
    fn restrict_to_region(&mut self, region: &str) -> anyhow::Result<()> {
        // The region of a bare endpoint is unknown, so the endpoint is kept.
        let is_in_region = |name: &String| name == region || name.is_empty();
        if !self.regions.iter().any(|(name, _)| is_in_region(name)) {
            bail!("--in {region}: the cluster file has the regions {}", self.region_names());
        }
        self.regions.retain(|(name, _)| is_in_region(name));
        Ok(())
    }

    /// The nodes of one region.
    pub fn of_region(&self, region: &str) -> anyhow::Result<Cluster> {
        let mut narrowed = self.clone();
        narrowed.restrict_to_region(region).map(|()| narrowed)
    }

    /// The nodes of one region, even if `--in` excludes it.
    pub fn of_any_region(&self, region: &str) -> anyhow::Result<Cluster> {
        Cluster { regions: self.all_regions.clone(), ..self.clone() }.of_region(region)
    }

    /// Only the nodes of one region that have responded to a survey of [`Cluster::node_clients`].
    pub fn of_surveyed_region(&self, survey: &Survey, region: &str) -> Cluster {
        let clients = self.node_clients();
        let nodes = survey.clients(&clients, region).into_iter().map(AdminClient::url);
        Cluster { regions: vec![(region.to_owned(), nodes.collect())], ..self.clone() }
    }

    pub fn node_clients(&self) -> Vec<AdminClient> {
        self.nodes().iter().map(|url| self.client(url, READ_TIMEOUT)).collect()
    }

    /// The protections of the tables that the query selects, in all regions.
    pub async fn survey(&self, query: &ProtectionsQuery) -> anyhow::Result<Survey> {
        Survey::gather(&self.node_clients(), query).await
    }

    /// Whether the cluster file lists the region, and `--in` does not exclude it.
    pub fn lists_region(&self, region: &str) -> bool {
        self.regions.iter().any(|(name, _)| name == region)
    }

    /// Returns the cluster, or fails unless it is narrowed to one region.
    pub fn single_region(&self) -> anyhow::Result<&Cluster> {
        if let [_] = self.regions.as_slice() {
            return Ok(self);
        }
        bail!(
            "the cluster has {} regions; give --in REGION: {}",
            self.regions.len(),
            self.region_names()
        )
    }

    /// Like `read_any`, but with the command's timeout, for a read that may take long.
    pub async fn read_slow<R: Body>(&self, call: &Call<R>) -> anyhow::Result<R> {
        self.first_response(&self.nodes(), call, self.timeout).await
    }

    /// Sends a read that any node can serve, and returns the first response.
    pub async fn read_any<R: Body>(&self, call: &Call<R>) -> anyhow::Result<R> {
        self.first_response(&self.nodes(), call, READ_TIMEOUT).await
    }

    fn nodes(&self) -> Vec<String> {
        self.regions.iter().flat_map(|(_, nodes)| nodes.clone()).collect()
    }

    /// The admin URLs that the command line names, with their node ids where a cluster file gives them.
    pub fn named_nodes(&self) -> Vec<(Option<u64>, String)> {
        self.nodes().into_iter().map(|url| (self.ids.get(&url).copied(), url)).collect()
    }

    /// False for a region that `--in` excludes.
    pub fn includes(&self, region: &str) -> bool {
        self.in_region.as_ref().is_none_or(|selected| selected == region)
    }

    /// Whether a request to this URL keeps the cluster secret off the network, or encrypts it.
    pub fn protects_secret(&self, url: &str) -> bool {
        self.uses_access_key() || is_confidential(url)
    }

    pub fn uses_access_key(&self) -> bool {
        self.key.is_some()
    }

    /// The admin URLs of the known routers.
    pub fn routers(&self) -> &[String] {
        &self.routers
    }

    /// The status of each known router.
    pub async fn router_checks(&self) -> Vec<RouterCheck> {
        let requests = self.routers.iter().map(async |url| {
            let check = RouterCheck::query(&self.client(url, READ_TIMEOUT), READ_TIMEOUT).await;
            RouterCheck { admin: url.clone(), ..check }
        });
        futures_util::future::join_all(requests).await
    }

    /// The assessment of every table of an application.
    pub async fn assess_tables(&self) -> anyhow::Result<Vec<TableAssessment>> {
        Ok(assess(&self.evidence().await?))
    }

    /// What the nodes and routers report about the regions and tables.
    pub async fn evidence(&self) -> anyhow::Result<readiness::Evidence> {
        let client = |url: &String| self.client(url, readiness::TIMEOUT);
        let sources = readiness::Sources {
            nodes: self.nodes().iter().map(client).collect(),
            routers: self.routers.iter().map(client).collect(),
        };
        readiness::gather_evidence(sources).await
    }

    /// Whether any region has the resource that the call reads.
    pub async fn exists<R: Body>(&self, call: &Call<R>) -> anyhow::Result<bool> {
        match self.read_all_regions(call).await {
            Ok(_) => Ok(true),
            Err(error) if is_not_found(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns each node's URL and its own response, which is `None` if the call failed.
    pub async fn query_each_node<R: Body>(&self, call: &Call<R>) -> Vec<(String, Option<R>)> {
        let mut responses = Vec::new();
        for node in self.regions.iter().flat_map(|(_, nodes)| nodes) {
            let response = self.client(node, READ_TIMEOUT).send(call).await;
            responses.push((node.clone(), response.ok()));
        }
        responses
    }

    pub fn client(&self, url: &str, timeout: Duration) -> AdminClient {
        let client = AdminClient::new(url, self.secret.clone(), timeout);
        match &self.key {
            Some(key) => client.with_access_key(key.clone()),
            None => client,
        }
    }

    /// Queries one node of each region. Regions that fail are skipped, unless all of them fail.
    pub async fn read_all_regions<R: Body>(&self, call: &Call<R>) -> anyhow::Result<Vec<R>> {
        let mut responses = Vec::new();
        let mut failure = None;
        for (_, nodes) in &self.regions {
            match self.first_response(nodes, call, READ_TIMEOUT).await {
                Ok(response) => responses.push(response),
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            Some(error) if responses.is_empty() => Err(error),
            _ => Ok(responses),
        }
    }

    /// The responses of all regions as one document, for printing.
    pub async fn listing<R>(&self, call: Call<R>) -> anyhow::Result<Value> {
        super::show::merge_objects(self.read_all_regions(&call.verbatim()).await?)
    }

    pub async fn regions(&self, query: &RegionsQuery) -> anyhow::Result<Regions> {
        let mut responses = self.read_all_regions(&calls::list_regions(query)).await?;
        // Most fields are taken from the first response, so that response must come from a cluster member.
        responses.sort_by_key(|response| response.regions.is_empty());
        Ok(merged_regions(responses))
    }

    /// Asks one node of each region, concurrently. Without a cluster file the regions are unknown, so every endpoint
    /// is asked.
    pub async fn query_each_region<R: Body>(
        &self,
        call: &Call<R>,
    ) -> Vec<(Option<String>, anyhow::Result<R>)> {
        self.query_each_region_within(call, READ_TIMEOUT).await
    }

    /// Like `query_each_region`, with the given timeout for each node.
    pub async fn query_each_region_within<R: Body>(
        &self,
        call: &Call<R>,
        timeout: Duration,
    ) -> Vec<(Option<String>, anyhow::Result<R>)> {
        let sources = self.regions.iter().flat_map(|(name, nodes)| match name.is_empty() {
            true => nodes.chunks(1).map(|node| (None, node)).collect(),
            false => vec![(Some(name.clone()), nodes.as_slice())],
        });
        let requests = sources
            .map(async |(name, nodes)| (name, self.first_response(nodes, call, timeout).await));
        futures_util::future::join_all(requests).await
    }

    /// Whether a node responds but belongs to no cluster, like the replacement of a lost node at the same address.
    async fn is_empty_node(&self, node: &str) -> bool {
        let client = self.client(node, MEMBERS_TIMEOUT);
        match client.send(&calls::regions()).await {
            // An empty node does not know the cluster's access keys.
            Err(CallError::Refused { status: 403 | 503, .. }) if self.uses_access_key() => {
                matches!(
                    client.get("/health/ready").await,
                    Err(CallError::Refused { status: 503, .. })
                )
            }
            response => response.is_ok_and(|it| it.regions.is_empty()),
        }
    }

    /// Tries the nodes in turn. The response of an empty node is used only if no member responds.
    async fn first_response<R: Body>(
        &self,
        nodes: &[String],
        call: &Call<R>,
        timeout: Duration,
    ) -> anyhow::Result<R> {
        let mut failure = None;
        let mut fallback = None;
        for node in nodes {
            let client = self.client(node, timeout);
            let is_empty = async { nodes.len() > 1 && self.is_empty_node(node).await };
            let (response, is_empty) = tokio::join!(client.send(call), is_empty);
            match response {
                response if is_empty => fallback = fallback.or(Some(response)),
                Ok(response) => return Ok(response),
                Err(error @ CallError::Refused { status: 400 | 403 | 404, .. }) => {
                    return Err(error.into());
                }
                Err(error) => failure = Some(error),
            }
        }
        Ok(fallback.or(failure.map(Err)).context("the region has no nodes")??)
    }

    /// Sends a change to one node, preferably a node outside `region`.
    pub async fn send_change<R: Body>(
        &self,
        call: &Call<R>,
        region: Option<&str>,
    ) -> anyhow::Result<R> {
        let is_affected = |name: &String| region == Some(name.as_str());
        let outside = self.regions.iter().filter(|(name, _)| !is_affected(name));
        let inside = self.regions.iter().filter(|(name, _)| is_affected(name));
        let nodes = outside.chain(inside).flat_map(|(_, nodes)| nodes);
        self.send_change_to_nodes(nodes, call, |_| false).await
    }

    /// The timeout for a change.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Sends a fill request, which is idempotent, to every region except `excluded_region`, and returns one response
    /// per region: that of the first node that reports no `problem`, if there is one. Also returns the unreachable
    /// regions, and fails if all regions are unreachable.
    pub async fn fill_everywhere(
        &self,
        call: &Call<Fill>,
        excluded_region: &str,
    ) -> anyhow::Result<(Vec<Fill>, Vec<&str>)> {
        let mut responses = Vec::new();
        let mut unreachable = Vec::new();
        let mut failure = None;
        for (region, nodes) in self.regions.iter().filter(|(name, _)| name != excluded_region) {
            let mut best: Option<Fill> = None;
            for node in nodes {
                if self.is_empty_node(node).await {
                    continue;
                }
                match self.client(node, self.timeout).send(call).await {
                    Ok(response) => best = Some(response),
                    Err(error @ CallError::Unreachable { .. }) => failure = Some(error),
                    Err(_) if best.is_some() => {}
                    Err(error) => return Err(error.into()),
                }
                if best.as_ref().is_some_and(|response| response.problem.is_none()) {
                    break;
                }
            }
            match best {
                Some(response) => responses.push(response),
                None => unreachable.push(region.as_str()),
            }
        }
        match failure {
            Some(error) if responses.is_empty() => Err(error.into()),
            None if responses.is_empty() && !unreachable.is_empty() => {
                bail!(
                    "no node of {} belongs to a cluster; check the cluster file",
                    unreachable.join(", ")
                )
            }
            _ => Ok((responses, unreachable)),
        }
    }

    /// Sends a change to the first node that knows the resource, skipping nodes that respond with 404.
    pub async fn send_change_where_known<R: Body>(&self, call: &Call<R>) -> anyhow::Result<R> {
        let nodes = self.regions.iter().flat_map(|(_, nodes)| nodes);
        let is_unknown =
            |error: &CallError| matches!(error, CallError::Refused { status: 404, .. });
        self.send_change_to_nodes(nodes, call, is_unknown).await
    }

    /// Tries the nodes in turn while they are unreachable or `should_try_next` accepts their error. An empty node
    /// receives the request only if no member is reachable.
    async fn send_change_to_nodes<R: Body>(
        &self,
        nodes: impl Iterator<Item = &String>,
        call: &Call<R>,
        should_try_next: impl Fn(&CallError) -> bool,
    ) -> anyhow::Result<R> {
        let mut failure = None;
        let mut empty = None;
        for node in nodes {
            if self.is_empty_node(node).await {
                empty.get_or_insert(node);
                continue;
            }
            match self.client(node, self.timeout).send(call).await {
                Ok(response) => return Ok(response),
                Err(error) if should_try_next(&error) => failure = Some(error),
                // The node certainly did not receive the change. An earlier node's error is more informative.
                Err(error @ CallError::Unreachable { .. }) => {
                    failure = failure.filter(&should_try_next).or(Some(error));
                }
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(node) = empty.filter(|_| !failure.as_ref().is_some_and(&should_try_next)) {
            return Ok(self.client(node, self.timeout).send(call).await?);
        }
        Err(failure.map_or_else(|| anyhow::anyhow!("the cluster has no nodes"), Into::into))
    }

    /// Tells the known routers to route to a region again. All routers are told, even if one fails.
    pub async fn readmit_at_routers(&self, region: &str) -> anyhow::Result<()> {
        let request = ReturnRequest { region: region.to_owned() };
        let call = calls::router_return(&request);
        let mut result = Ok(());
        for router in &self.routers {
            let sent = self.client(router, READ_TIMEOUT).send(&call).await;
            result = result.and(sent.map(drop));
        }
        // Routers do not list a witness.
        if matches!(result, Err(CallError::Refused { status: 404, .. })) {
            let listed = self.regions(&RegionsQuery::default()).await?;
            if listed.regions.iter().any(|it| it.name == region && it.is_witness) {
                return Ok(());
            }
        }
        Ok(result?)
    }

    /// Asks the playground to restart a node.
    pub async fn start_node(&self, node: u64) -> anyhow::Result<NodeStarted> {
        let control = self.control.as_ref().context(
            "only a running playground starts nodes; give the --cluster FILE that it wrote",
        )?;
        Ok(self
            .client(control, self.timeout)
            .send(&calls::start_node(&NodeRequest { node }))
            .await?)
    }
}

/// True when a node responded that the resource does not exist.
pub fn is_not_found(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(CallError::Refused { status: 404, .. }))
}

/// True when a node rejected the credentials.
pub fn is_denied(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(CallError::Refused { status: 403, .. }))
}
