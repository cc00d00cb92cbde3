//! Checks the history of the keys that all clients share, for durability and linearizability.
//!
//! # Invariants
//!
//! - A history is never truncated, because unknown calls of earlier trials may still take effect.
//!
//! Tested by `rehearsal.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use meridian_checker::{Operation, State, Verdict, check_durable, check_keys};

use crate::measure::rpo_rto::Contents;
use crate::trials::context::TrialContext;
use crate::workload::items;
use crate::workload::record::{CallStatus, ItemRequest, Key, Record, ReportedContent};
use meridian_client::dynamo::Client;

/// The percentage of writes that are conditional.
pub const CONDITIONAL_PERCENT: u8 = 30;

/// Reads the first `keys` keys of the pool, and adds those reads to the history.
async fn read(context: &mut TrialContext, keys: u32) -> anyhow::Result<Contents> {
    let cluster = context.cluster()?;
    let url =
        cluster.region(&context.home)?.endpoints.first().context("the region has no endpoint")?;
    let client = Arc::new(Client::with_timeout(url, Duration::from_secs(5))?);
    let keys: BTreeSet<Key> = (0..keys).map(Key::Pool).collect();
    let started = context.clock.now();
    let finals = items::read(&client, &context.table, &keys).await?;
    let ended = context.clock.now();
    for (key, content) in &finals {
        context.history.push(Record {
            client: context.load.clients,
            key: *key,
            request: ItemRequest::Get,
            status: CallStatus::Ok,
            seen: ReportedContent::Content(*content),
            intended: started,
            started,
            ended,
            region: None,
        });
    }
    Ok(finals)
}

/// Checks the whole history of the first `keys` keys. Returns the number of acknowledged writes that are lost, and
/// adds a finding for each key that is not linearizable.
pub async fn judge(
    context: &mut TrialContext,
    keys: u32,
    findings: &mut Vec<String>,
) -> anyhow::Result<u64> {
    let finals = read(context, keys).await?;
    let mut histories: BTreeMap<Key, (State, Vec<Operation>)> = BTreeMap::new();
    for record in context.history.iter().filter(|record| finals.contains_key(&record.key)) {
        histories.entry(record.key).or_default().1.push(record.operation());
    }
    let mut lost = 0;
    for (key, (initial, history)) in &histories {
        let final_value = finals.get(key).copied().flatten().map(|write| write.value());
        let verdict = check_durable(*initial, history, final_value);
        lost += verdict.lost.len();
        if !verdict.lost.is_empty() || verdict.foreign {
            findings.push(format!("key {key}: {} writes lost, {verdict:?}", verdict.lost.len()));
        }
    }
    for (key, verdict) in check_keys(&histories) {
        match verdict {
            Verdict::Linearizable => {}
            Verdict::Undecided => findings.push(format!("key {key}: linearizability undecided")),
            Verdict::Violated(violation) => {
                let call =
                    histories.get(&key).and_then(|history| history.1.get(violation.operation));
                findings.push(format!("key {key} is not linearizable: {violation}: {call:?}"));
            }
        }
    }
    Ok(u64::try_from(lost)?)
}
