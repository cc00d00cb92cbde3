//! Clients of registers in a regional or a strong table, and the property `linearizable`.

use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Failure};
use crate::cluster::workload::tables::{self, value_of};
use crate::cluster::world::World;
use meridian_checker::{self as checker, Call, Reply, SEARCH_STEPS_MAX, State, Verdict};
use meridian_runtime as rt;
use meridian_wire::{ApiError, Operation};
use serde_json::json;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const KEYS: usize = 3;
/// Calls that a violation shows before the one that cannot be explained.
const CALLS_SHOWN: usize = 8;
/// How often the history is checked while it grows, so that a run ends soon after a violation.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The registers of one table, and the calls of each in the order of their invocation.
#[derive(Clone)]
pub struct Registers {
    table: &'static str,
    calls: Arc<Mutex<[Vec<checker::Operation>; KEYS]>>,
}

impl Registers {
    /// Checks the history until the load ends.
    pub fn start(world: &Arc<World>, table: &'static str) -> Registers {
        let registers = Registers { table, calls: Arc::default() };
        let world = Arc::clone(world);
        let checked = registers.clone();
        rt::spawn(async move {
            while !*world.end_load.borrow() {
                rt::sleep(CHECK_INTERVAL).await;
                (0..KEYS).for_each(|key| checked.check_history(&world, key));
            }
        });
        registers
    }

    fn calls(&self) -> MutexGuard<'_, [Vec<checker::Operation>; KEYS]> {
        self.calls.lock().expect("the lock is not poisoned")
    }

    /// Reads and writes registers. Each attempt is a call of its own, so it does not retry.
    pub async fn run(self, mut client: Client, number: u32) {
        let mut seen = [None; KEYS];
        while client.think(300).await {
            let key = client.random.index(KEYS);
            let new = Some(checker::Value(client.world.next_number()));
            let call = match client.random.below(10) {
                0..4 => Call::Get,
                4..6 => Call::Put(new),
                6 => Call::Put(None),
                _ => Call::PutIf { expected: seen[key], new },
            };
            let operation = self.record(&mut client, number, key, call).await;
            match operation.reply {
                Reply::Got(state) => seen[key] = state,
                Reply::Done => seen[key] = operation.written().flatten(),
                Reply::Refused(_) | Reply::Failed | Reply::Unknown => {}
            }
        }
    }

    /// Performs a call, whose outcome is unknown to the history until it returns.
    async fn record(
        &self,
        client: &mut Client,
        number: u32,
        key: usize,
        call: Call,
    ) -> checker::Operation {
        let invoked = client.world.next_number();
        let mut operation = checker::Operation {
            client: number,
            call,
            reply: Reply::Unknown,
            invoked,
            completed: invoked,
        };
        let place = self.calls()[key].len();
        self.calls()[key].push(operation);
        operation.reply = perform(client, self.table, key, call).await;
        operation.completed = client.world.next_number();
        self.calls()[key][place] = operation;
        operation
    }

    /// Reads every register a last time, so that lost writes show, and checks the history.
    pub async fn check(&self, world: &World, mut reader: Client) {
        for key in 0..KEYS {
            while !matches!(self.record(&mut reader, 0, key, Call::Get).await.reply, Reply::Got(_))
            {
                rt::sleep(reader.random.millis(100, 300)).await;
            }
            self.check_history(world, key);
        }
    }

    fn check_history(&self, world: &World, key: usize) {
        let calls = &self.calls()[key];
        let initial: State = None;
        let detail = match checker::check_register(initial, calls, SEARCH_STEPS_MAX) {
            Verdict::Linearizable => return,
            Verdict::Undecided => "the search exceeded its budget".to_owned(),
            Verdict::Violated(checker::Violation { operation: at }) => {
                let last = &calls[at.saturating_sub(CALLS_SHOWN)..=at];
                format!("the last of these calls has no explanation: {last:?}")
            }
        };
        world
            .journal
            .violation("linearizable", format!("register r{key} of {}: {detail}", self.table));
    }
}

async fn perform(client: &mut Client, table: &str, key: usize, call: Call) -> Reply {
    let name = format!("r{key}");
    let put = |new: checker::Value| json!({"TableName": table, "Item": tables::item(&name, new.0)});
    let (operation, mut body) = match call {
        Call::Get => {
            let body =
                json!({"TableName": table, "Key": tables::key(&name), "ConsistentRead": true});
            (Operation::GetItem, body)
        }
        Call::Put(Some(new)) | Call::PutIf { new: Some(new), .. } => (Operation::PutItem, put(new)),
        Call::Put(None) | Call::PutIf { new: None, .. } => {
            (Operation::DeleteItem, json!({"TableName": table, "Key": tables::key(&name)}))
        }
    };
    match call {
        Call::PutIf { expected: Some(old), .. } => {
            body["ConditionExpression"] = json!("v = :v");
            body["ExpressionAttributeValues"] = json!({":v": {"S": old.0.to_string()}});
        }
        Call::PutIf { expected: None, .. } => {
            body["ConditionExpression"] = json!("attribute_not_exists(v)")
        }
        Call::Get | Call::Put(_) => {}
    }
    let result = client.attempt(operation, &body).await;
    let journal = &client.world.journal;
    if result.is_ok() && !client.is_at_home() {
        journal.count(Event::StrongRequestServedAway);
    }
    match &result {
        Ok(response) if call == Call::Get => {
            Reply::Got(value_of(&response["Item"]).map(checker::Value))
        }
        Ok(_) => {
            journal.count(Event::WriteAcknowledged);
            Reply::Done
        }
        Err(Failure::Rejected(ApiError::ConditionalCheckFailed(_))) => {
            journal.count(Event::ConditionFailed);
            Reply::Refused(None)
        }
        Err(Failure::Unknown) => Reply::Unknown,
        Err(Failure::Rejected(ApiError::ResourceNotFound(_)))
            if !client.is_at_home() || client.world.plan.may_leave_home(table) =>
        {
            Reply::Failed
        }
        Err(Failure::NotApplied | Failure::Rejected(_)) => {
            client.expect_no_rejection("a request for a register", &result);
            Reply::Failed
        }
    }
}
