//! `cluster init`: bootstraps a cluster, or completes a bootstrap that was interrupted.
//!
//! # Invariants
//!
//! - Every node is queried before any stores the bootstrap record. Once one has stored it, every
//!   later attempt uses that record, and so keeps the cluster id, the voters and the feature level.
//! - The other nodes store it in the order of their ids, and an attempt stops at the first failure, so concurrent
//!   attempts conflict before they have divided the nodes. The node that runs the command stores it last.
//! - The record is sent only to the data directories for which it was made. An initial member that
//!   lost its directory has forgotten its votes and must not become a voter again.
//! - No cluster is bootstrapped while a queried node belongs to one, or is being dialled by a member of one.
//!
//! Tested by `cluster_tests/membership/init.rs` of `meridian-node`.

use crate::bootstrap::record;
use crate::bootstrap::record::Heard;
use crate::discovery::seeds::Seeds;
use crate::discovery::survey::Survey;
use crate::nodes::membership::Membership;
use crate::protocols::level_of_protocol;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::Bootstrapped;
use meridian_replica::errors::unavailable;
use meridian_replica::identity::{Bootstrap, Members};
use meridian_replica::messages::control::Contact;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const REPEAT: &str = "run `meridian admin cluster init` again";

/// A bootstrap record, and the other nodes that have yet to store it.
struct Attempt {
    founding: Bootstrap,
    missing: Members,
}

impl Membership {
    /// Bootstraps the cluster from this node, its seeds and the nodes that have called any of them.
    pub async fn cluster_init(&self, expected: Option<u64>) -> Result<Bootstrapped, AdminError> {
        let Attempt { founding, missing } = match self.identity_file.founding() {
            Some(founding) => self.resume(founding, self.identity_file.members()).await?,
            None => self.plan_attempt(expected).await?,
        };
        check_count(&founding.nodes, expected, &[])?;
        let mut is_unfinished = self.is_init_unfinished.lock().await;
        if let Some(own) = self.identity_file.founding()
            && own.cluster != founding.cluster
        {
            return Err(already_founded(&own, &[]));
        }
        *is_unfinished = true;
        let interrupted = |why: String| AdminError::Unavailable(format!("{why}; {REPEAT}"));
        record::spread(&self.peers, &founding, &missing).await.map_err(interrupted)?;
        // In a task, because a client that disconnects must not leave the control groups half open.
        let groups = Arc::clone(&self.groups);
        let record = founding.clone();
        let stored = rt::spawn(async move { groups.found(&record).await }).await;
        stored.map_err(unavailable)?.map_err(interrupted)?;
        *is_unfinished = false;
        let cluster = format!("{:016x}", founding.cluster);
        tracing::info!(cluster, nodes = founding.nodes.len(), "cluster bootstrapped");
        Ok(Bootstrapped {
            cluster_id: cluster,
            regions: founding.regions,
            nodes: founding.nodes.into_keys().collect(),
        })
    }

    /// The attempt of a node that has no bootstrap record.
    async fn plan_attempt(&self, expected: Option<u64>) -> Result<Attempt, AdminError> {
        let seeds = Seeds::resolve(&self.options).await;
        let called = peer_addresses(&self.callers.lock().expect("no holder panics"));
        let mut survey =
            Survey::new((&self.peers, &self.options), None, &seeds.own, record::CALL_TIMEOUT);
        let first = called.iter().cloned().chain(seeds.others()).collect();
        survey.ask(first, |heard| peer_addresses(&heard.callers)).await;
        let earlier = survey.heard().find_map(|(_, heard)| {
            let founding = heard.founding.as_deref().filter(|founding| !founding.joined)?;
            founding
                .nodes
                .contains_key(&self.id().0)
                .then(|| (founding.clone(), heard.members.clone()))
        });
        if let Some((founding, members)) = earlier {
            return self.resume(founding, members).await;
        }
        check_no_cluster(&survey, (self.id().0, self.expected_by()))?;

        let optional = optional_addresses(&seeds, &survey, expected.is_some());
        let mut nodes = Members::from([(self.id().0, self.founder())]);
        let (mut problems, mut ignored) = (Vec::new(), Vec::new());
        for (address, response) in &survey.responses {
            match response {
                Ok(heard) => problems.extend(enter(&mut nodes, address, heard)),
                Err(why) if optional.contains(address) => ignored.push(why.clone()),
                Err(why) => problems.push(why.clone()),
            }
        }
        if !problems.is_empty() {
            return Err(AdminError::Unavailable(problems.join("; ")));
        }
        check_count(&nodes, expected, &ignored)?;

        let mut founding = record::plan(nodes.clone(), rt::random(), self.options.clock.now_ms());
        founding.directories.insert(self.id().0, self.guard.starts.directory());
        for (_, heard) in survey.heard() {
            founding.feature_level = founding.feature_level.min(level_of_protocol(heard.protocol));
            founding.directories.extend(heard.directory.map(|directory| (heard.node, directory)));
        }
        nodes.remove(&self.id().0);
        Ok(Attempt { founding, missing: nodes })
    }

    /// The rest of an earlier attempt, for those of its nodes that are still `members`.
    async fn resume(&self, founding: Bootstrap, members: Members) -> Result<Attempt, AdminError> {
        let own = self.identity_file.cluster();
        if founding.joined {
            return Err(already_founded(&founding, &[]));
        }
        if own.is_none() {
            check_directory(&founding, self.id().0, Some(self.guard.starts.directory()))
                .map_err(AdminError::Refused)?;
        }
        // Older versions report no members.
        let mut others = if members.is_empty() { founding.nodes.clone() } else { members };
        others.retain(|id, _| *id != self.id().0 && founding.nodes.contains_key(id));
        let (caller, addresses) = (self.founder(), peer_addresses(&others));
        let hellos =
            addresses.iter().map(|to| record::hello(&self.peers, to, self.id(), &caller, own));
        let responses = join_all(hellos).await;

        let (mut missing, mut problems) = (BTreeMap::new(), Vec::new());
        for ((id, member), response) in others.into_iter().zip(responses) {
            let response = response.map_err(|why| format!("node {id} does not respond: {why}"));
            match response.and_then(|heard| lacks_record(&founding, id, &heard)) {
                Ok(true) => drop(missing.insert(id, member)),
                Ok(false) => {}
                Err(problem) => problems.push(problem),
            }
        }
        if own.is_some() && missing.is_empty() && !*self.is_init_unfinished.lock().await {
            return Err(already_founded(&founding, &problems));
        }
        if !problems.is_empty() {
            return Err(AdminError::Unavailable(format!(
                "the initialization of cluster {:016x} cannot be completed yet: {}",
                founding.cluster,
                problems.join("; ")
            )));
        }
        Ok(Attempt { founding, missing })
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

/// Fails if there is a sign of an existing cluster. Empty data directories may be what is left of its nodes.
fn check_no_cluster(survey: &Survey<'_>, own: (u64, Option<Contact>)) -> Result<(), AdminError> {
    let members = survey.heard().filter_map(|(address, heard)| {
        Some(format!("{address}: node {} belongs to cluster {:016x}", heard.node, heard.cluster()?))
    });
    let contacts = survey.heard().map(|(_, heard)| (heard.node, heard.expected_by)).chain([own]);
    let expected = contacts.filter_map(|(id, contact)| {
        let Contact { node, cluster } = contact?;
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

/// Adds a node that responded; returns why it cannot be an initial member.
fn enter(nodes: &mut Members, address: &str, heard: &Heard) -> Option<String> {
    let id = heard.node;
    let known = nodes.entry(id).or_insert_with(|| heard.founder.clone());
    (known.addresses.peer != heard.founder.addresses.peer)
        .then(|| format!("{address}: node id {id} is already in use"))
}

fn check_count(nodes: &Members, expected: Option<u64>, notes: &[String]) -> Result<(), AdminError> {
    let (known, ids) = (nodes.len() as u64, nodes.keys().collect::<Vec<_>>());
    match expected.filter(|expected| *expected != known) {
        None => Ok(()),
        Some(expected) => {
            let text = format!("{expected} nodes are expected, {known} are known: {ids:?}");
            Err(AdminError::Unavailable(with_notes(text, notes)))
        }
    }
}

/// Whether initial member `id` has yet to store the record; an error if it must not.
fn lacks_record(founding: &Bootstrap, id: u64, heard: &Heard) -> Result<bool, String> {
    match heard.cluster() {
        _ if heard.node != id => Err(format!("node {} has the address of node {id}", heard.node)),
        Some(cluster) if cluster == founding.cluster => Ok(false),
        Some(cluster) => Err(format!("node {id} belongs to cluster {cluster:016x}")),
        None => check_directory(founding, id, heard.directory).map(|()| true),
    }
}

fn check_directory(founding: &Bootstrap, id: u64, directory: Option<u64>) -> Result<(), String> {
    if directory.is_some() && founding.directories.get(&id).copied() == directory {
        return Ok(());
    }
    Err(format!(
        "node {id} is an initial member of cluster {:016x}, but its data directory is empty and \
         is not known to be the original one. With `auto_join` it rejoins by itself, and its \
         /health/ready shows what it waits for. Otherwise run `meridian admin node remove {id}` and \
         add the node under a new node_id, or, if the cluster has never stored data, empty the data \
         directories of all nodes and {REPEAT}",
        founding.cluster
    ))
}

fn already_founded(founding: &Bootstrap, notes: &[String]) -> AdminError {
    let cluster_id = format!("{:016x}", founding.cluster);
    let message =
        with_notes(format!("the cluster was already bootstrapped, as {cluster_id}"), notes);
    AdminError::AlreadyBootstrapped { cluster_id, message }
}

fn with_notes(text: String, notes: &[String]) -> String {
    notes.iter().fold(text, |text, note| format!("{text}; {note}"))
}
