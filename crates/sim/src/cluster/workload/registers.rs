//! Clients of registers in a regional or a strong table, and the property `linearizable`.

use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Failure};
use crate::cluster::workload::tables::{self, value_of};
use crate::cluster::world::World;
use meridian_checker::{self as checker, Call, Reply, SEARCH_STEPS_MAX, State, Verdict};
use meridian_runtime as rt;
use meridian_wire::{ApiError, Operation};
use serde_json::json;

const KEYS: usize = 3;
/// Calls that a violation shows before the one that cannot be explained.
const CALLS_SHOWN: usize = 8;

/// Calls with the numbers of their keys.
pub type History = Vec<(usize, checker::Operation)>;

/// Reads and writes registers. Each attempt is a call of its own, so it does not retry.
pub async fn run(mut client: Client, table: &str, number: u32) -> History {
    let (mut history, mut seen) = (History::new(), [None; KEYS]);
    while client.think(300).await {
        let (key, new) =
            (client.dice.place(KEYS), Some(checker::Value(client.world.next_number())));
        let call = match client.dice.below(10) {
            0..4 => Call::Get,
            4..6 => Call::Put(new),
            6 => Call::Put(None),
            _ => Call::PutIf { expected: seen[key], new },
        };
        let operation = perform(&mut client, number, (table, key), call).await;
        match operation.reply {
            Reply::Got(state) => seen[key] = state,
            Reply::Done => seen[key] = operation.written().flatten(),
            Reply::Refused(_) | Reply::Failed | Reply::Unknown => {}
        }
        history.push((key, operation));
    }
    history
}

async fn perform(
    client: &mut Client,
    number: u32,
    (table, key): (&str, usize),
    call: Call,
) -> checker::Operation {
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
    let invoked = client.world.next_number();
    let result = client.attempt(operation, &body).await;
    let journal = &client.world.journal;
    if result.is_ok() && !client.is_at_home() {
        journal.count(Event::StrongRequestServedAway);
    }
    let reply = match &result {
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
        Err(Failure::Rejected(ApiError::ResourceNotFound(_))) if !client.is_at_home() => {
            Reply::Failed
        }
        Err(Failure::NotApplied | Failure::Rejected(_)) => {
            client.expect_no_rejection("a request for a register", &result);
            Reply::Failed
        }
    };
    checker::Operation {
        client: number,
        call,
        reply,
        invoked,
        completed: client.world.next_number(),
    }
}

/// Reads every register a last time, so that lost writes show, and checks the history.
pub async fn check(world: &World, mut reader: Client, table: &str, history: History) {
    for key in 0..KEYS {
        let mut calls: Vec<_> =
            history.iter().filter(|(of, _)| *of == key).map(|(_, c)| *c).collect();
        loop {
            let read = perform(&mut reader, 0, (table, key), Call::Get).await;
            if matches!(read.reply, Reply::Got(_)) {
                break calls.push(read);
            }
            rt::sleep(reader.dice.millis(100, 300)).await;
        }
        calls.sort_by_key(|call| call.invoked);
        let initial: State = None;
        let detail = match checker::check_register(initial, &calls, SEARCH_STEPS_MAX) {
            Verdict::Linearizable => continue,
            Verdict::Undecided => "the search exceeded its budget".to_owned(),
            Verdict::Violated(checker::Violation { operation: at }) => {
                format!(
                    "the last of these calls has no explanation: {:?}",
                    &calls[at.saturating_sub(CALLS_SHOWN)..=at]
                )
            }
        };
        world.journal.violation("linearizable", format!("register r{key} of {table}: {detail}"));
    }
}
