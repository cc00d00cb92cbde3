//! Finds the nodes of a cluster and one of them that answers.

use super::AdminArgs;
use super::args::AdminCommand;
use super::receipts::Receipts;
use anyhow::{Context, bail};
use meridian_admin::calls::{self, Call};
use meridian_admin::client::{AdminClient, CallError};
use meridian_admin::health::merged_regions;
use meridian_admin::types::{
    Fill, NodeRequest, NodeStarted, Regions, RegionsQuery, ReturnRequest, RouterStatus,
};
use meridian_admin::{Body, members};
use meridian_client::{AccessKey, Secret, cluster_file};
use meridian_control::feature_level::FeatureLevel;
use meridian_derive::ThreadSafe;
use meridian_drill::Shell;
use meridian_drill::cluster::url::is_confidential;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for a read-only call to a node.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for the members of the cluster. Short, because a node that hangs delays the command by this much.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

/// The admin listeners of a cluster.
#[derive(Clone, ThreadSafe)]
pub(super) struct Cluster {
    /// By region; one region without a name where only endpoints are known.
    regions: Vec<(String, Vec<String>)>,
    /// The node at each admin URL of the cluster file.
    ids: BTreeMap<String, u64>,
    /// The region of `--in`.
    only: Option<String>,
    routers: Vec<String>,
    control: Option<String>,
    secret: Option<Secret>,
    /// Signs the calls, in place of the secret.
    key: Option<AccessKey>,
    time: Duration,
    pub(super) receipts: Receipts,
}

impl Cluster {
    /// What the command line says of the cluster. A cluster file is brought up to date if the command needs that.
    pub(super) async fn find(args: &AdminArgs, shell: &Shell) -> anyhow::Result<Self> {
        let secret = match &args.cluster_secret_file {
            None => None,
            Some(file) => match Secret::read(file) {
                Ok(secret) => Some(secret),
                Err(text) => bail!("--cluster-secret-file {} {text}", file.display()),
            },
        };
        let mut cluster = Cluster {
            regions: Vec::new(),
            ids: BTreeMap::new(),
            only: args.in_region.clone(),
            routers: args.router.clone(),
            control: None,
            secret,
            key: args.access_key_file.as_deref().map(AccessKey::read).transpose()?,
            time: args.timeout,
            receipts: Receipts::default(),
        };
        match (&shell.cluster, args.endpoint.is_empty()) {
            (Some(file), _) => {
                let mut file = cluster_file::Cluster::read(file)?;
                if args.command.needs_members() {
                    file = cluster.with_members(file, &args.command).await;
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
            (None, true) => bail!(
                "no cluster is specified; give --cluster FILE or --endpoint URL, or set MERIDIAN_CLUSTER"
            ),
        }
        if let Some(region) = &args.in_region {
            cluster.narrow(region)?;
        }
        Ok(cluster)
    }

    async fn with_members(
        &self,
        file: cluster_file::Cluster,
        command: &AdminCommand,
    ) -> cluster_file::Cluster {
        let client = |url: &str| self.client(url, MEMBERS_TIMEOUT);
        let mut current = members::refreshed_by(file.clone(), client).await;
        // These commands do not send the secret in clear text to an address that the user did not name.
        if matches!(
            command,
            AdminCommand::Status { .. }
                | AdminCommand::Readiness(_)
                | AdminCommand::DebugBundle { .. }
        ) {
            for region in &mut current.regions {
                region
                    .nodes
                    .retain(|node| file.node(node.id).is_ok() || self.protects_secret(&node.admin));
            }
            current.regions.retain(|region| !region.nodes.is_empty());
        }
        if current.regions.is_empty() { file } else { current }
    }

    fn names(&self) -> String {
        self.regions.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Leaves only the nodes of a region.
    fn narrow(&mut self, region: &str) -> anyhow::Result<()> {
        // Endpoints alone do not say of which region they are.
        let is_of = |name: &String| name == region || name.is_empty();
        if !self.regions.iter().any(|(name, _)| is_of(name)) {
            bail!("--in {region}: the cluster file has the regions {}", self.names());
        }
        self.regions.retain(|(name, _)| is_of(name));
        Ok(())
    }

    /// The nodes of one region.
    pub(super) fn of_region(&self, region: &str) -> anyhow::Result<Cluster> {
        let mut narrowed = self.clone();
        narrowed.narrow(region).map(|()| narrowed)
    }

    /// Whether the nodes of a region are asked, according to the cluster file.
    pub(super) fn lists(&self, region: &str) -> bool {
        self.regions.iter().any(|(name, _)| name == region)
    }

    /// The cluster, if it is narrowed to one region.
    pub(super) fn only(&self) -> anyhow::Result<&Cluster> {
        if let [_] = self.regions.as_slice() {
            return Ok(self);
        }
        bail!("the cluster has {} regions; give --in REGION: {}", self.regions.len(), self.names())
    }

    /// Asks one node for what may take long.
    pub(super) async fn slowly<R: Body>(&self, call: &Call<R>) -> anyhow::Result<R> {
        self.any(&self.nodes(), call, self.time).await
    }

    /// Asks the first node that answers for what all know.
    pub(super) async fn first<R: Body>(&self, call: &Call<R>) -> anyhow::Result<R> {
        self.any(&self.nodes(), call, READ_TIMEOUT).await
    }

    fn nodes(&self) -> Vec<String> {
        self.regions.iter().flat_map(|(_, nodes)| nodes.clone()).collect()
    }

    /// The admin URLs that the command line names, with their node ids where a cluster file gives them.
    pub(super) fn named_nodes(&self) -> Vec<(Option<u64>, String)> {
        self.nodes().into_iter().map(|url| (self.ids.get(&url).copied(), url)).collect()
    }

    /// False for a region that `--in` excludes.
    pub(super) fn includes(&self, region: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only == region)
    }

    /// Whether a request to this URL keeps the cluster secret off the network, or encrypts it.
    pub(super) fn protects_secret(&self, url: &str) -> bool {
        self.uses_access_key() || is_confidential(url)
    }

    pub(super) fn uses_access_key(&self) -> bool {
        self.key.is_some()
    }

    /// The admin URLs of the known routers.
    pub(super) fn routers(&self) -> &[String] {
        &self.routers
    }

    /// The admin URL and the status of each known router.
    pub(super) async fn router_statuses(&self) -> Vec<(String, Result<RouterStatus, CallError>)> {
        let mut statuses = Vec::new();
        for url in &self.routers {
            let status = self.client(url, READ_TIMEOUT).send(&calls::router_status()).await;
            statuses.push((url.clone(), status));
        }
        statuses
    }

    /// The nodes that answer but are not ready, by id or else by URL, each with its reason.
    pub(super) async fn unready_nodes(&self) -> Vec<(String, String)> {
        let asked = self.named_nodes().into_iter().map(|(id, url)| async move {
            match self.client(&url, MEMBERS_TIMEOUT).get("/health/ready").await {
                Err(CallError::Refused { status: 503, text, .. }) => {
                    Some((id.map_or(url, |id| id.to_string()), text))
                }
                _ => None,
            }
        });
        futures_util::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// Whether a node knows what a call names.
    pub(super) async fn is_there<R: Body>(&self, call: &Call<R>) -> anyhow::Result<bool> {
        match self.everywhere(call).await {
            Ok(_) => Ok(true),
            Err(error) if is_not_found(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// What each node says by itself; those that do not answer say nothing.
    pub(super) async fn each<R: Body>(&self, call: &Call<R>) -> Vec<(String, Option<R>)> {
        let mut said = Vec::new();
        for node in self.regions.iter().flat_map(|(_, nodes)| nodes) {
            let answer = self.client(node, READ_TIMEOUT).send(call).await;
            said.push((node.clone(), answer.ok()));
        }
        said
    }

    pub(super) fn client(&self, url: &str, time: Duration) -> AdminClient {
        let client = AdminClient::new(url, self.secret.clone(), time);
        match &self.key {
            Some(key) => client.signing(key.clone()),
            None => client,
        }
    }

    /// Asks one node of each region. Regions that do not answer are passed
    /// over as long as one does.
    pub(super) async fn everywhere<R: Body>(&self, call: &Call<R>) -> anyhow::Result<Vec<R>> {
        let (mut answers, mut failure) = (Vec::new(), None);
        for (_, nodes) in &self.regions {
            match self.any(nodes, call, READ_TIMEOUT).await {
                Ok(answer) => answers.push(answer),
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            Some(error) if answers.is_empty() => Err(error),
            _ => Ok(answers),
        }
    }

    /// The responses of all regions as one document, for printing.
    pub(super) async fn listing<R>(&self, call: Call<R>) -> anyhow::Result<Value> {
        super::show::joined(self.everywhere(&call.verbatim()).await?)
    }

    pub(super) async fn regions(&self, query: &RegionsQuery) -> anyhow::Result<Regions> {
        let mut responses = self.everywhere(&calls::list_regions(query)).await?;
        // The first response decides most fields, so it must be a member's.
        responses.sort_by_key(|response| response.regions.is_empty());
        Ok(merged_regions(responses))
    }

    /// Asks one node of each region, concurrently. Without a cluster file the regions are unknown, so every endpoint
    /// is asked.
    pub(super) async fn each_region<R: Body>(
        &self,
        call: &Call<R>,
    ) -> Vec<(Option<String>, anyhow::Result<R>)> {
        let sources = self.regions.iter().flat_map(|(name, nodes)| match name.is_empty() {
            true => nodes.chunks(1).map(|node| (None, node)).collect(),
            false => vec![(Some(name.clone()), nodes.as_slice())],
        });
        let asked =
            sources.map(async |(name, nodes)| (name, self.any(nodes, call, READ_TIMEOUT).await));
        futures_util::future::join_all(asked).await
    }

    /// Whether a node responds but belongs to no cluster, like the replacement of a lost node at the same address.
    async fn is_empty(&self, node: &str) -> bool {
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

    /// The response of an empty node counts only if no member responds.
    async fn any<R: Body>(
        &self,
        nodes: &[String],
        call: &Call<R>,
        time: Duration,
    ) -> anyhow::Result<R> {
        let (mut failure, mut fallback) = (None, None);
        for node in nodes {
            let client = self.client(node, time);
            let is_empty = async { nodes.len() > 1 && self.is_empty(node).await };
            let (response, is_empty) = tokio::join!(client.send(call), is_empty);
            match response {
                response if is_empty => fallback = fallback.or(Some(response)),
                Ok(answer) => return Ok(answer),
                Err(error @ CallError::Refused { status: 400 | 403 | 404, .. }) => {
                    return Err(error.into());
                }
                Err(error) => failure = Some(error),
            }
        }
        Ok(fallback.or(failure.map(Err)).context("the region has no nodes")??)
    }

    /// Has something done by a node, outside `region` where there is a choice.
    pub(super) async fn change<R: Body>(
        &self,
        call: &Call<R>,
        region: Option<&str>,
    ) -> anyhow::Result<R> {
        let concerns = |name: &String| region == Some(name.as_str());
        let outside = self.regions.iter().filter(|(name, _)| !concerns(name));
        let inside = self.regions.iter().filter(|(name, _)| concerns(name));
        let nodes = outside.chain(inside).flat_map(|(_, nodes)| nodes);
        self.change_by(nodes, call, |_| false).await
    }

    pub(super) async fn feature_level(&self) -> anyhow::Result<FeatureLevel> {
        Ok(self.first(&calls::status()).await?.feature_level.map(FeatureLevel).unwrap_or_default())
    }

    /// How long a change may take.
    pub(super) fn time(&self) -> Duration {
        self.time
    }

    /// Sends a fill request, which is idempotent, to every region except `but`, and returns one response per region:
    /// that of the first node that reports no `problem`, if there is one. Also returns the unreachable regions, and
    /// fails if all are.
    pub(super) async fn fill_everywhere(
        &self,
        call: &Call<Fill>,
        but: &str,
    ) -> anyhow::Result<(Vec<Fill>, Vec<&str>)> {
        let (mut answers, mut unreachable, mut failure) = (Vec::new(), Vec::new(), None);
        for (region, nodes) in self.regions.iter().filter(|(name, _)| name != but) {
            let mut best: Option<Fill> = None;
            for node in nodes {
                if self.is_empty(node).await {
                    continue;
                }
                match self.client(node, self.time).send(call).await {
                    Ok(answer) => best = Some(answer),
                    Err(error @ CallError::Unreachable { .. }) => failure = Some(error),
                    Err(_) if best.is_some() => {}
                    Err(error) => return Err(error.into()),
                }
                if best.as_ref().is_some_and(|answer| answer.problem.is_none()) {
                    break;
                }
            }
            match best {
                Some(answer) => answers.push(answer),
                None => unreachable.push(region.as_str()),
            }
        }
        match failure {
            Some(error) if answers.is_empty() => Err(error.into()),
            None if answers.is_empty() && !unreachable.is_empty() => {
                bail!(
                    "no node of {} belongs to a cluster; check the cluster file",
                    unreachable.join(", ")
                )
            }
            _ => Ok((answers, unreachable)),
        }
    }

    /// Has something done by the first node that knows what it is about.
    pub(super) async fn change_where_known<R: Body>(&self, call: &Call<R>) -> anyhow::Result<R> {
        let nodes = self.regions.iter().flat_map(|(_, nodes)| nodes);
        let is_unknown =
            |error: &CallError| matches!(error, CallError::Refused { status: 404, .. });
        self.change_by(nodes, call, is_unknown).await
    }

    /// Tries the nodes in turn while they are unreachable or `lets_others` accepts their error. An empty node gets the
    /// request only if no member is reachable.
    async fn change_by<R: Body>(
        &self,
        nodes: impl Iterator<Item = &String>,
        call: &Call<R>,
        lets_others: impl Fn(&CallError) -> bool,
    ) -> anyhow::Result<R> {
        let (mut failure, mut empty) = (None, None);
        for node in nodes {
            if self.is_empty(node).await {
                empty.get_or_insert(node);
                continue;
            }
            match self.client(node, self.time).send(call).await {
                Ok(answer) => return Ok(answer),
                Err(error) if lets_others(&error) => failure = Some(error),
                // Nobody there: surely not received. What a node says tells more.
                Err(error @ CallError::Unreachable { .. }) => {
                    failure = failure.filter(&lets_others).or(Some(error));
                }
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(node) = empty.filter(|_| !failure.as_ref().is_some_and(&lets_others)) {
            return Ok(self.client(node, self.time).send(call).await?);
        }
        Err(failure.map_or_else(|| anyhow::anyhow!("the cluster has no nodes"), Into::into))
    }

    /// Lets the known routers return to a region. One that fails does not keep the others from being asked.
    pub(super) async fn return_at_router(&self, region: &str) -> anyhow::Result<()> {
        let request = ReturnRequest { region: region.to_owned() };
        let (call, mut result) = (calls::router_return(&request), Ok(()));
        for router in &self.routers {
            let told = self.client(router, READ_TIMEOUT).send(&call).await;
            result = result.and(told.map(drop));
        }
        Ok(result?)
    }

    /// Has a playground start a node again.
    pub(super) async fn start_node(&self, node: u64) -> anyhow::Result<NodeStarted> {
        let control = self.control.as_ref().context(
            "only a running playground starts nodes; give the --cluster FILE that it wrote",
        )?;
        Ok(self.client(control, self.time).send(&calls::start_node(&NodeRequest { node })).await?)
    }
}

/// True when a node answered that there is no such thing.
pub(super) fn is_not_found(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(CallError::Refused { status: 404, .. }))
}

/// True when a node rejected the credentials.
pub(super) fn is_denied(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(CallError::Refused { status: 403, .. }))
}
