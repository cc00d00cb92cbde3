//! A client of the DynamoDB API. Its requests run in the process of a router or a node, from their JSON on.

use crate::cluster::hosts::host::Host;
use crate::cluster::hosts::interruption::Interruption;
use crate::cluster::plan::Site;
use crate::cluster::record::event::Event;
use crate::cluster::router::{ROUTERS, RequestFaults};
use crate::cluster::workload::tables::{key_of, value_of};
use crate::cluster::world::World;
use crate::random::Random;
use meridian_api::RequestContext;
use meridian_base::NodeId;
use meridian_control::region::Catalog;
use meridian_runtime as rt;
use meridian_wire::{ApiError, Operation, Retry};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Longer than a node's own timeout of an item request.
const TIMEOUT: Duration = Duration::from_secs(7);
/// The attempts of a request in the SDKs' standard retry mode.
const ATTEMPTS_MAX: u32 = 3;

/// Why a request did not succeed.
#[derive(Debug, Clone, PartialEq)]
pub enum Failure {
    /// The request had no effect, and a retry would fail too.
    Rejected(ApiError),
    /// The request had no effect.
    NotApplied,
    /// The request may have taken effect, or may still do so.
    Unknown,
}

#[derive(Debug, Clone, Copy)]
pub enum Route {
    /// To any node of a region, whether or not it is ready.
    Region(usize),
    /// To a ready node of a region, as behind a load balancer.
    Ready(usize),
    Node(NodeId),
    /// To any node whose catalog has this table, so that a retry may reach another region.
    Holder(&'static str),
    /// Through any of the routers, as behind a load balancer.
    Router,
}

pub struct Client {
    pub world: Arc<World>,
    pub random: Random,
    route: Route,
    /// Kills the node that gets the next request, this long after it was sent.
    pub kill_after: Option<Duration>,
    /// How long the next request is in flight after its node has been chosen.
    pub delay: Option<Duration>,
    /// If the last direct request went to a rebuilt region, the catalog that its node had when it was chosen.
    rebuilt_catalog: Option<Arc<Catalog>>,
}

impl Client {
    pub fn new(world: &Arc<World>, route: Route) -> Client {
        let random = world.random("client");
        Client {
            world: Arc::clone(world),
            random,
            route,
            kill_after: None,
            delay: None,
            rebuilt_catalog: None,
        }
    }

    /// A client of a table that is in the home region, unless the plan places it.
    pub fn of_table(world: &Arc<World>, table: &'static str) -> Client {
        let is_placed = world.plan.is_placed(table);
        Client::new(
            world,
            if is_placed { Route::Holder(table) } else { Route::Region(world.plan.home) },
        )
    }

    pub fn is_at_home(&self) -> bool {
        matches!(self.route, Route::Region(region) if region == self.world.plan.home)
    }

    /// Whether its region has lost all its data at some time.
    pub fn is_region_destroyed(&self) -> bool {
        let Route::Region(region) = self.route else { return false };
        self.world.changes.is_destroyed(Site { region, generation: 0 })
    }

    /// Whether the last request went to a rebuilt region that was still joining a table, and so described it as creating.
    pub fn found_region_joining(&self, table: &str) -> bool {
        self.rebuilt_catalog
            .as_ref()
            .is_some_and(|catalog| catalog.table(table).is_none_or(|table| !table.serves()))
    }

    /// Waits for up to `ms_max` between two requests. Returns false once the load has ended.
    pub async fn think(&mut self, ms_max: u64) -> bool {
        let mut has_ended = self.world.end_load.subscribe();
        rt::timeout(self.random.millis(0, ms_max), has_ended.wait_for(|ended| *ended))
            .await
            .is_err()
    }

    /// Sends a request once.
    pub async fn attempt(&mut self, operation: Operation, body: &Value) -> Result<Value, Failure> {
        let hosts = match self.route {
            Route::Region(region) => self.world.hosts_of(region),
            Route::Ready(region) => {
                self.world.hosts_where(|it| it.site.region == region && it.is_ready())
            }
            Route::Node(id) => self.world.hosts_where(|host| host.id == id),
            Route::Holder(table) => self.world.hosts_where(|host| {
                host.node().is_some_and(|node| node.context.catalog().table(table).is_some())
            }),
            Route::Router => {
                let router = self.random.index(ROUTERS);
                return self.attempt_through(router, operation, body).await.0;
            }
        };
        let host = self.random.pick(&hosts).ok_or(Failure::NotApplied)?;
        self.rebuilt_catalog =
            host.node().filter(|_| host.site.generation > 0).map(|node| node.context.catalog());
        if let Some(delay) = self.delay.take() {
            rt::sleep(delay).await;
        }
        if let Some(after) = self.kill_after.take() {
            kill_during_request(&self.world, &host, after);
        }
        let interruption = match operation {
            Operation::CreateTable | Operation::UpdateTable | Operation::DeleteTable => {
                Interruption::draw(
                    &self.world,
                    &mut self.random,
                    format_args!("{operation:?} {body}"),
                )
            }
            _ => Interruption::default(),
        };
        let target = operation.target();
        let body = body.to_string();
        let response = host.call(|node| async move {
            let region = node.context.options.region.clone();
            let context =
                RequestContext { region, endpoint: String::new(), require_s3_permissions: false };
            let handled =
                meridian_api::handle(node.as_ref(), &context, None, &target, body.as_bytes(), None);
            interruption.run(Box::pin(handled)).await
        });
        let response = rt::timeout(TIMEOUT, response.ok_or(Failure::NotApplied)?).await;
        let response = response.ok().and_then(Result::ok).flatten();
        let parse = |body: Vec<u8>| match body.is_empty() {
            true => Value::Null,
            false => serde_json::from_slice(&body).expect("a response is JSON"),
        };
        self.outcome(operation, response.map(|it| it.map(parse)))
    }

    /// Sends a request once to a router. Also returns the region that responded.
    pub async fn attempt_through(
        &mut self,
        router: usize,
        operation: Operation,
        body: &Value,
    ) -> (Result<Value, Failure>, Option<usize>) {
        let request_faults =
            RequestFaults { delay: self.delay.take(), kill_after: self.kill_after.take() };
        let sending = self.world.routers.send(router, operation, body, request_faults);
        let response = rt::timeout(TIMEOUT, sending).await.ok().flatten();
        let region = response.as_ref().and_then(|it| it.region);
        (self.outcome(operation, response.map(|it| it.result)), region)
    }

    fn outcome(
        &self,
        operation: Operation,
        response: Option<Result<Value, ApiError>>,
    ) -> Result<Value, Failure> {
        let failure = match response {
            Some(Ok(body)) => {
                self.world.journal.count_operation(operation);
                return Ok(body);
            }
            Some(Err(ApiError::RpoLimitReached(_))) => {
                self.world.journal.count(Event::RpoRefusal);
                Failure::NotApplied
            }
            Some(Err(ApiError::NoQuorum(_))) => {
                self.world.journal.count(Event::NoQuorumRefusal);
                Failure::NotApplied
            }
            Some(Err(error)) => match error.row().retry {
                Retry::Never => Failure::Rejected(error),
                Retry::Later => Failure::NotApplied,
                Retry::Unknown => Failure::Unknown,
            },
            None => Failure::Unknown,
        };
        if failure == Failure::Unknown {
            self.world.journal.count(Event::OutcomeUnknown);
        }
        Err(failure)
    }

    /// Sends a request and retries it with backoff as the SDKs do, even after an unknown outcome.
    pub async fn send(&mut self, operation: Operation, body: &Value) -> Result<Value, Failure> {
        let mut attempts = 0;
        let mut is_unknown = false;
        loop {
            let failure = match self.attempt(operation, body).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            attempts += 1;
            is_unknown |= failure == Failure::Unknown;
            if attempts == ATTEMPTS_MAX || matches!(failure, Failure::Rejected(_)) {
                return Err(if is_unknown { Failure::Unknown } else { failure });
            }
            rt::sleep(self.random.millis(0, 50 << attempts)).await;
        }
    }

    /// Reports a rejection that a correct cluster never returns for this request.
    pub fn expect_no_rejection<T>(&self, what: &str, result: &Result<T, Failure>) {
        if let Err(Failure::Rejected(error)) = result {
            self.world.journal.violation("responses", format!("{what} was rejected: {error:?}"));
        }
    }

    /// All items of a table, read with strong consistency, or all entries of one of its indexes.
    pub async fn scan(&mut self, table: &str, index: Option<&str>) -> Result<Vec<Value>, Failure> {
        self.scan_as(table, index, true).await
    }

    pub async fn scan_as(
        &mut self,
        table: &str,
        index: Option<&str>,
        is_strong: bool,
    ) -> Result<Vec<Value>, Failure> {
        let mut body = match index {
            Some(index) => json!({"TableName": table, "IndexName": index}),
            None => json!({"TableName": table, "ConsistentRead": is_strong}),
        };
        if let Some(batch_size) = self.world.plan.batch_size_max {
            body["Limit"] = json!(8 * batch_size);
        }
        let mut items = Vec::new();
        loop {
            let mut page = self.send(Operation::Scan, &body).await?;
            items.extend(page["Items"].as_array_mut().map(std::mem::take).unwrap_or_default());
            body["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
            if body["ExclusiveStartKey"].is_null() {
                return Ok(items);
            }
        }
    }
}

/// Kills the node that has just got a request, unless the run allows no fault by then.
pub fn kill_during_request(world: &Arc<World>, host: &Arc<Host>, after: Duration) {
    let world = Arc::clone(world);
    let host = Arc::clone(host);
    rt::spawn_in(rt::Process::default(), async move {
        rt::sleep(after).await;
        if world.is_fault_phase.load(Relaxed) && world.fault_lock.try_read().is_ok() {
            world.journal.event(Event::Kill, format_args!("node {}, during a request", host.id));
            host.crash(false);
        }
    });
}

/// The attribute `v` of items, by key.
pub fn values<'a>(items: impl IntoIterator<Item = &'a Value>) -> BTreeMap<String, u64> {
    items.into_iter().map(|item| (key_of(item), value_of(item).unwrap_or(0))).collect()
}
