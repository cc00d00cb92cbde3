//! `cluster init`: bootstraps a cluster, or completes a bootstrap that was interrupted.
//!
//! # Invariants
//!
//! - Every node is queried before any stores the bootstrap record. Once one has stored it, every
//!   later attempt uses that record, and so keeps the cluster id and the voters, and never lowers the feature level.
//! - The other nodes store it in the order of their ids, and an attempt stops at the first failure, so concurrent
//!   attempts conflict before they have divided the nodes. The node that runs the command stores it last.
//! - The record is sent only to the data directories for which it was created. An initial member that lost its
//!   directory has forgotten its votes and must not become a voter again.
//! - No cluster is bootstrapped while a queried node belongs to one, or is being dialled by a member of one.
//!
//! Tested by `cluster_tests/membership/init.rs` of `meridian-node`.

use crate::bootstrap::record;
use crate::bootstrap::record::NodeInfo;
use crate::discovery::seeds::Seeds;
use crate::discovery::survey::Survey;
use crate::nodes::membership::Membership;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::Bootstrapped;
use meridian_base::NodeId;
use meridian_replica::errors::unavailable_error;
use meridian_replica::identity::{Bootstrap, Members};
use meridian_replica::messages::control::ExpectingMember;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const REPEAT: &str = "run `meridian admin cluster init` again";

/// A bootstrap record, and the other nodes that have yet to store it.
struct Attempt {
    bootstrap: Bootstrap,
    missing: Members,
}

impl Membership {
    /// Bootstraps the cluster from this node, its seeds and the nodes that have called any of them.
    pub async fn cluster_init(&self, expected: Option<u64>) -> Result<Bootstrapped, AdminError> {
        let Attempt { bootstrap, missing } = match self.node.identity_file.bootstrap_record() {
            Some(bootstrap) => self.resume(bootstrap, self.node.identity_file.members()).await?,
            None => self.plan_attempt(expected).await?,
        };
        check_count(&bootstrap.nodes, expected, &[])?;
        let mut is_unfinished = self.is_init_unfinished.lock().await;
        if let Some(own) = self.node.identity_file.bootstrap_record()
            && own.cluster != bootstrap.cluster
        {
            return Err(already_bootstrapped_error(&own, &[]));
        }
        *is_unfinished = true;
        let interrupted = |reason: String| AdminError::Unavailable(format!("{reason}; {REPEAT}"));
        record::send_bootstrap_record(&self.node.peers, &bootstrap, &missing)
            .await
            .map_err(interrupted)?;
        // This runs in its own task, because a client that disconnects must not leave the control groups half open.
        let groups = Arc::clone(&self.groups);
        let record = bootstrap.clone();
        let stored = rt::spawn(async move { groups.store_bootstrap_and_open(&record).await }).await;
        stored.map_err(unavailable_error)?.map_err(interrupted)?;
        *is_unfinished = false;
        let cluster = format!("{:016x}", bootstrap.cluster);
        tracing::info!(cluster, nodes = bootstrap.nodes.len(), "cluster bootstrapped");
        Ok(Bootstrapped {
            cluster_id: cluster,
            regions: bootstrap.regions,
            nodes: bootstrap.nodes.into_keys().collect(),
        })
    }

    /// Plans the attempt of a node that has no bootstrap record.
    async fn plan_attempt(&self, expected: Option<u64>) -> Result<Attempt, AdminError> {
        let seeds = Seeds::resolve(&self.node.options).await;
        let called = peer_addresses(&self.callers.lock().expect("the lock is not poisoned"));
        let mut survey = Survey::new(
            &self.node.peers,
            &self.node.options,
            None,
            &seeds.own,
            record::CALL_TIMEOUT,
        );
        let first = called.iter().cloned().chain(seeds.others()).collect();
        survey.ask(first, |info| peer_addresses(&info.callers)).await;
        let earlier = survey.responders().find_map(|(_, info)| {
            let bootstrap = info.founding.as_deref().filter(|bootstrap| !bootstrap.joined)?;
            bootstrap
                .nodes
                .contains_key(&self.node.id().0)
                .then(|| (bootstrap.clone(), info.members.clone()))
        });
        if let Some((bootstrap, members)) = earlier {
            return self.resume(bootstrap, members).await;
        }
        check_no_cluster(&survey, self.node.id(), self.expecting_member())?;

        let optional = optional_addresses(&seeds, &survey, expected.is_some());
        let mut nodes = Members::from([(self.node.id().0, self.node.bootstrap_node())]);
        let mut problems = Vec::new();
        let mut ignored = Vec::new();
        for (address, response) in &survey.responses {
            match response {
                Ok(info) => problems.extend(add_member(&mut nodes, address, info)),
                Err(reason) if optional.contains(address) => ignored.push(reason.clone()),
                Err(reason) => problems.push(reason.clone()),
            }
        }
        if !problems.is_empty() {
            return Err(AdminError::Unavailable(problems.join("; ")));
        }
        check_count(&nodes, expected, &ignored)?;

        let mut bootstrap =
            record::plan(nodes.clone(), rt::random(), self.node.options.clock.now_ms());
        bootstrap.directories.insert(self.node.id().0, self.guard.starts.directory());
        for (_, info) in survey.responders() {
            bootstrap.directories.extend(info.directory.map(|directory| (info.node, directory)));
        }
        nodes.remove(&self.node.id().0);
        let addresses = peer_addresses(&nodes);
        let levels = addresses.iter().map(|to| record::supported_level(&self.node.peers, to));
        for level in join_all(levels).await {
            let level = level.map_err(AdminError::Unavailable)?;
            bootstrap.feature_level = bootstrap.feature_level.min(level);
        }
        Ok(Attempt { bootstrap, missing: nodes })
    }

    /// Plans the rest of an earlier attempt, for those of its nodes that are still `members`.
    async fn resume(
        &self,
        mut bootstrap: Bootstrap,
        mut members: Members,
    ) -> Result<Attempt, AdminError> {
        let own = self.node.identity_file.cluster();
        if bootstrap.joined {
            return Err(already_bootstrapped_error(&bootstrap, &[]));
        }
        if own.is_none() {
            check_directory(&bootstrap, self.node.id().0, Some(self.guard.starts.directory()))
                .map_err(AdminError::Refused)?;
        }
        members.retain(|id, _| *id != self.node.id().0 && bootstrap.nodes.contains_key(id));
        let caller = self.node.bootstrap_node();
        let addresses = peer_addresses(&members);
        let hellos = addresses
            .iter()
            .map(|to| record::hello(&self.node.peers, to, self.node.id(), &caller, own));
        let responses = join_all(hellos).await;

        let mut missing = BTreeMap::new();
        let mut problems = Vec::new();
        for ((id, member), response) in members.into_iter().zip(responses) {
            let response =
                response.map_err(|reason| format!("node {id} does not respond: {reason}"));
            match response.and_then(|info| lacks_record(&bootstrap, id, &info)) {
                Ok(true) => drop(missing.insert(id, member)),
                Ok(false) => {}
                Err(problem) => problems.push(problem),
            }
        }
        if own.is_some() && missing.is_empty() && !*self.is_init_unfinished.lock().await {
            return Err(already_bootstrapped_error(&bootstrap, &problems));
        }
        if !problems.is_empty() {
            return Err(AdminError::Unavailable(format!(
                "the initialization of cluster {:016x} cannot be completed yet: {}",
                bootstrap.cluster,
                problems.join("; ")
            )));
        }
        // An empty directory refuses a level that is no longer supported, which the cluster may have left since.
        let level = self.node.control.global_state().feature_level();
        bootstrap.feature_level = bootstrap.feature_level.max(level);
        Ok(Attempt { bootstrap, missing })
    }
}

fn peer_addresses(nodes: &Members) -> Vec<String> {
    nodes.values().map(|node| node.addresses.peer.clone()).collect()
}

/// The addresses of seed names that need not respond. If the operator has given the number of nodes, one address of a
/// name is enough. Otherwise a silent address may be a node that would be left out, so all IPv4 addresses or all IPv6
/// addresses of the name must respond.
fn optional_addresses(seeds: &Seeds, survey: &Survey<'_>, is_counted: bool) -> BTreeSet<String> {
    let responds = |address: &String| {
        seeds.own.contains(address) || survey.responses.get(address).is_some_and(Result::is_ok)
    };
    let is_complete = |addresses: &&Vec<String>| {
        let (v6, v4): (Vec<_>, Vec<_>) = addresses.iter().partition(|one| one.starts_with('['));
        let all = |family: Vec<&String>| !family.is_empty() && family.into_iter().all(responds);
        is_counted && addresses.iter().any(responds) || all(v4) || all(v6)
    };
    seeds.addresses.iter().filter(is_complete).flatten().cloned().collect()
}

/// Fails if there is a sign of an existing cluster. The empty data directories may belong to nodes that have lost their
/// data.
fn check_no_cluster(
    survey: &Survey<'_>,
    own: NodeId,
    expected_by: Option<ExpectingMember>,
) -> Result<(), AdminError> {
    let members = survey.responders().filter_map(|(address, info)| {
        Some(format!("{address}: node {} belongs to cluster {:016x}", info.node, info.cluster()?))
    });
    let contacts = survey
        .responders()
        .map(|(_, info)| (info.node, info.expected_by))
        .chain([(own.0, expected_by)]);
    let expected = contacts.filter_map(|(id, contact)| {
        let ExpectingMember { node, cluster } = contact?;
        Some(format!(
            "node {node} belongs to cluster {cluster:016x} and counts node {id} as a member"
        ))
    });
    match members.chain(expected).next() {
        None => Ok(()),
        Some(sign) => Err(AdminError::Refused(format!(
            "{sign}, so no new cluster is bootstrapped. Empty nodes join that cluster with `auto_join` or \
             `meridian admin node add`; if nodes have lost their data, see docs/operations/lost-node.md"
        ))),
    }
}

/// Adds a node that responded, or returns the reason why it cannot be an initial member.
fn add_member(nodes: &mut Members, address: &str, info: &NodeInfo) -> Option<String> {
    let id = info.node;
    let known = nodes.entry(id).or_insert_with(|| info.founder.clone());
    (known.addresses.peer != info.founder.addresses.peer)
        .then(|| format!("{address}: node id {id} is already in use"))
}

fn check_count(nodes: &Members, expected: Option<u64>, notes: &[String]) -> Result<(), AdminError> {
    let known = nodes.len() as u64;
    let ids = nodes.keys().collect::<Vec<_>>();
    match expected.filter(|expected| *expected != known) {
        None => Ok(()),
        Some(expected) => {
            let text = format!("{expected} nodes are expected, {known} are known: {ids:?}");
            Err(AdminError::Unavailable(with_notes(text, notes)))
        }
    }
}

/// Whether initial member `id` has yet to store the record. Fails if the node must not store it.
fn lacks_record(bootstrap: &Bootstrap, id: u64, info: &NodeInfo) -> Result<bool, String> {
    match info.cluster() {
        _ if info.node != id => Err(format!("node {} has the address of node {id}", info.node)),
        Some(cluster) if cluster == bootstrap.cluster => Ok(false),
        Some(cluster) => Err(format!("node {id} belongs to cluster {cluster:016x}")),
        None => check_directory(bootstrap, id, info.directory).map(|()| true),
    }
}

fn check_directory(bootstrap: &Bootstrap, id: u64, directory: Option<u64>) -> Result<(), String> {
    if directory.is_some() && bootstrap.directories.get(&id).copied() == directory {
        return Ok(());
    }
    Err(format!(
        "node {id} is an initial member of cluster {:016x}, but its data directory is empty and \
         is not known to be the original one. With `auto_join` it rejoins by itself, and its \
         /health/ready shows what it waits for. Otherwise run `meridian admin node remove {id}` and \
         add the node under a new node_id, or, if the cluster has never stored data, empty the data \
         directories of all nodes and {REPEAT}",
        bootstrap.cluster
    ))
}

fn already_bootstrapped_error(bootstrap: &Bootstrap, notes: &[String]) -> AdminError {
    let cluster_id = format!("{:016x}", bootstrap.cluster);
    let message =
        with_notes(format!("the cluster was already bootstrapped, as {cluster_id}"), notes);
    AdminError::AlreadyBootstrapped { cluster_id, message }
}

fn with_notes(text: String, notes: &[String]) -> String {
    notes.iter().fold(text, |text, note| format!("{text}; {note}"))
}
