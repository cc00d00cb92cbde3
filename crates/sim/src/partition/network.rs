//! The network between replicas, which delays, drops, duplicates and reorders messages, and
//! partitions in one or both directions.
//!
//! A message in flight is delivered even if its sender has timed out or died. The sender of a lost
//! message gets no signal and waits for its timeout.
//!
//! # Invariants
//!
//! - Only the process that runs when a message arrives sees it.
//! - A message's fate depends only on the network's random stream.

use crate::environment::lifeline::Lifeline;
use crate::partition::bug::Bug;
use crate::partition::node::ReplicaHost;
use crate::partition::plan::NetworkPlan;
use crate::random::Random;
use bytes::Bytes;
use meridian_base::{GroupId, NodeId};
use meridian_raft::codec::{AppendResponse, Request, Response, decode_request, encode_response};
use meridian_raft::heartbeats::HeartbeatNetwork;
use meridian_raft::network::{Network, NetworkFuture, SendError, with_timeout};
use meridian_raft::snapshot::Chunks;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use meridian_runtime::Process;
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long the sender of a snapshot waits for a response. The real transport also detects a silent peer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// A replica that can be reached.
#[derive(Clone)]
pub struct Endpoint {
    pub lifeline: Arc<Lifeline>,
    pub hosted: Arc<HostedPartition>,
    /// The process that hosts the replica.
    pub site: Arc<ReplicaHost>,
}

/// The outcome of sending a message.
enum Transit {
    Arrives(Duration),
    Lost,
    Refused(Duration),
}

struct State {
    random: Random,
    plan: NetworkPlan,
    cut: BTreeSet<(NodeId, NodeId)>,
    endpoints: BTreeMap<NodeId, Endpoint>,
}

/// The network of a cluster.
pub struct Net {
    state: Mutex<State>,
    bug: Option<Bug>,
}

impl Net {
    /// Creates a network that has no faults until [`Net::set_plan`] is called.
    pub fn new(seed: u64, bug: Option<Bug>) -> Arc<Net> {
        let state = State {
            random: Random::new(seed, 2),
            plan: NetworkPlan::FAULTLESS,
            cut: BTreeSet::new(),
            endpoints: BTreeMap::new(),
        };
        Arc::new(Net { state: Mutex::new(state), bug })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Sets the delays and faults of all later messages.
    pub fn set_plan(&self, plan: NetworkPlan) {
        self.state().plan = plan;
    }

    /// Cuts a link in one direction.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.state().cut.insert((from, to));
    }

    pub fn repair_links(&self) {
        self.state().cut.clear();
    }

    /// Makes a replica reachable.
    pub fn register(&self, node: NodeId, endpoint: Endpoint) {
        self.state().endpoints.insert(node, endpoint);
    }

    /// The replica of a node whose process is running.
    pub fn endpoint(&self, node: NodeId) -> Option<Endpoint> {
        let endpoint = self.state().endpoints.get(&node).cloned();
        endpoint.filter(|endpoint| !endpoint.lifeline.is_dead())
    }

    /// How long a message takes between a client and a node.
    pub fn client_delay(&self) -> Duration {
        let mut state = self.state();
        let NetworkPlan { delay_ms_min, delay_ms_max, .. } = state.plan;
        Duration::from_millis(state.random.between(delay_ms_min, delay_ms_max.min(20)))
    }

    fn transit(&self, from: NodeId, to: NodeId) -> Transit {
        let mut state = self.state();
        let State { plan, .. } = *state;
        let random = &mut state.random;
        let mut delay = random.between(plan.delay_ms_min, plan.delay_ms_max);
        if random.chance(plan.late) {
            delay += random.below(NetworkPlan::LATE_MS_MAX);
        }
        let lost = random.chance(plan.lost);
        let delay = Duration::from_millis(delay);
        if lost || state.cut.contains(&(from, to)) {
            return Transit::Lost;
        }
        match state.endpoints.get(&to) {
            Some(endpoint) if !endpoint.lifeline.is_dead() => Transit::Arrives(delay),
            Some(_) | None => Transit::Refused(delay),
        }
    }

    fn is_duplicated(&self) -> bool {
        let mut state = self.state();
        let doubled = state.plan.doubled;
        state.random.chance(doubled)
    }
}

/// The network as one process sees it.
pub struct NodeNetwork {
    pub net: Arc<Net>,
    pub node: NodeId,
}

/// A message in transit to a node.
enum Delivery {
    Message(Bytes),
    Heartbeats(Bytes),
    Snapshot { head: Bytes, chunks: Vec<Bytes> },
}

type ResponseSender = oneshot::Sender<Result<Bytes, SendError>>;

impl NodeNetwork {
    /// Sends a message. The response may never arrive.
    fn send(&self, to: NodeId, delivery: Delivery) -> oneshot::Receiver<Result<Bytes, SendError>> {
        let (responder, receiver) = oneshot::channel();
        let net = Arc::clone(&self.net);
        let from = self.node;
        match net.transit(from, to) {
            Transit::Lost => {}
            Transit::Refused(delay) => {
                rt::spawn_in(Process::default(), async move {
                    rt::sleep(delay).await;
                    let _ =
                        responder.send(Err(SendError::Unreachable(format!("node {to} is down"))));
                });
            }
            Transit::Arrives(delay) => {
                rt::spawn_in(
                    Process::default(),
                    deliver(net, from, to, delay, delivery, responder),
                );
            }
        }
        receiver
    }
}

async fn deliver(
    net: Arc<Net>,
    from: NodeId,
    to: NodeId,
    delay: Duration,
    delivery: Delivery,
    responder: ResponseSender,
) {
    rt::sleep(delay).await;
    let Some(endpoint) = net.endpoint(to) else { return };
    let group = endpoint.hosted.group.clone();
    let process = endpoint.lifeline.process();
    let result = match delivery {
        Delivery::Message(message) => {
            if net.is_duplicated() {
                let group = group.clone();
                let message = message.clone();
                rt::spawn_in(process, async move { group.handle(&message).await.map(drop) });
            }
            rt::spawn_in(
                process,
                async move { group.handle(&message).await.map_err(|e| e.to_string()) },
            )
            .await
        }
        Delivery::Heartbeats(batch) => {
            let handle = move || endpoint.site.heartbeats.handle(from, &batch);
            rt::spawn_in(process, async move { handle().map_err(|e| e.to_string()) }).await
        }
        Delivery::Snapshot { head, chunks } => {
            let chunks: Chunks = Box::new(chunks.into_iter().map(Ok));
            rt::spawn_in(process, async move {
                group.handle_snapshot(&head, chunks).await.map_err(|e| e.to_string())
            })
            .await
        }
    };
    // The runtime reports the panic of a handler.
    let Ok(result) = result else { return };
    match net.transit(to, from) {
        Transit::Lost => {}
        Transit::Refused(delay) | Transit::Arrives(delay) => {
            rt::sleep(delay).await;
            let _ = responder.send(result.map_err(SendError::NoResponse));
        }
    }
}

async fn await_response(
    receiver: oneshot::Receiver<Result<Bytes, SendError>>,
) -> Result<Bytes, SendError> {
    match receiver.await {
        Ok(result) => result,
        Err(_) => pending().await,
    }
}

/// When [`Bug::AckBeforeQuorum`] acknowledges entries that got no response. Without a delay, the next message would
/// overtake them, and an assertion of openraft would stop the group before its first write.
const FALSE_ACK_AFTER: Duration = Duration::from_millis(100);

/// True for a message that carries entries.
fn carries_entries(message: &[u8]) -> bool {
    matches!(decode_request(message), Ok(Request::Append(append)) if !append.entries.is_empty())
}

impl HeartbeatNetwork for NodeNetwork {
    fn send(&self, to: NodeId, batch: Bytes, _: Duration) -> NetworkFuture<'_, Option<Bytes>> {
        let receiver = NodeNetwork::send(self, to, Delivery::Heartbeats(batch));
        Box::pin(async move { await_response(receiver).await.map(Some) })
    }
}

impl Network for NodeNetwork {
    fn call(
        &self,
        to: NodeId,
        _group: GroupId,
        message: Bytes,
        timeout: Duration,
    ) -> NetworkFuture<'_, Bytes> {
        let acks_early = self.net.bug == Some(Bug::AckBeforeQuorum) && carries_entries(&message);
        let receiver = self.send(to, Delivery::Message(message));
        if acks_early {
            let success = encode_response(&Response::Append(AppendResponse::Success));
            let response = rt::timeout(FALSE_ACK_AFTER, await_response(receiver));
            return with_timeout(timeout, async move {
                response.await.unwrap_or(Ok(Bytes::from(success)))
            });
        }
        with_timeout(timeout, await_response(receiver))
    }

    fn transfer(
        &self,
        to: NodeId,
        _group: GroupId,
        head: Bytes,
        chunks: Chunks,
    ) -> NetworkFuture<'_, Bytes> {
        let chunks: Result<Vec<Bytes>, _> = chunks.collect();
        let chunks = chunks.map_err(|error| SendError::NoResponse(error.to_string()));
        let receiver = chunks.map(|chunks| self.send(to, Delivery::Snapshot { head, chunks }));
        Box::pin(async move {
            let result = rt::timeout(TRANSFER_TIMEOUT, await_response(receiver?)).await;
            result.unwrap_or_else(|late| Err(SendError::NoResponse(late.to_string())))
        })
    }
}
