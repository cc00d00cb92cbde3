//! The clients of the transaction drill, and their history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use meridian_checker::append::{Element, ListId};
use meridian_checker::{Action, Ending, Transaction};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::trials::context::TrialContext;
use crate::trials::node_loss::LEADER_TIMEOUT;
use crate::workload::load::retry;
use crate::workload::pacer::Pacer;
use crate::workload::record::Clock;
use meridian_client::dynamo::{Client, Operation, Outcome};

/// The number of accounts, and the initial balance of each.
pub const ACCOUNTS: u64 = 16;
pub const INITIAL_BALANCE: u64 = 1_000;
/// The number of lists that the clients append to.
const LISTS: ListId = 8;
/// The maximum number of clients. Each waits for a response before it sends its next request.
const CLIENTS_MAX: u16 = 16;

/// The observations of all clients in all trials.
#[derive(Debug, Default)]
pub struct History {
    transactions: Vec<Transaction>,
    totals: Vec<u64>,
    next: Element,
}

impl History {
    /// Adds a transaction over lists.
    pub fn push(&mut self, transaction: Transaction) {
        self.transactions.push(transaction);
    }

    /// The transactions over lists.
    pub fn transactions(&self) -> &[Transaction] {
        &self.transactions
    }

    /// The next unused list element. All greater elements are also unused.
    pub fn next_element(&self) -> Element {
        self.next
    }

    /// The incorrect total balances that the clients have read.
    pub fn wrong_totals(&self) -> impl Iterator<Item = u64> + '_ {
        self.totals.iter().copied().filter(|total| *total != ACCOUNTS * INITIAL_BALANCE)
    }
}

/// How the transactions of a trial ended.
#[derive(Debug, Default)]
pub struct Tally {
    pub done: u64,
    /// Cancelled by a conflict with another transaction, or by a failed condition.
    pub cancelled: u64,
    /// Certainly not applied, for any other reason.
    pub failed: u64,
    pub unknown: u64,
    /// When transactions were acknowledged.
    served: Vec<u64>,
}

impl Tally {
    /// The longest gap between acknowledged transactions that overlaps the period from `from` to `to`.
    pub fn longest_gap(&self, from: u64, to: u64) -> u64 {
        let mut times: Vec<u64> = self.served.clone();
        times.sort_unstable();
        let gaps = times.windows(2).filter(|pair| pair[1] > from && pair[0] < to);
        gaps.map(|pair| pair[1] - pair[0]).max().unwrap_or(to.saturating_sub(from))
    }
}

/// Creates every account with its initial balance.
pub async fn seed(context: &TrialContext) -> anyhow::Result<()> {
    let client = Client::with_timeout(&context.cluster()?.router, Duration::from_secs(5))?;
    for account in 0..ACCOUNTS {
        let put = json!({
            "TableName": context.table,
            "Item": { "pk": account_key(account), "balance": { "N": INITIAL_BALANCE.to_string() } },
            // An attempt that timed out must not reset the balance later.
            "ConditionExpression": "attribute_not_exists(pk)",
        });
        let attempt = async || match client.call(Operation::PutItem, &put).await {
            Outcome::Ok(_) => Ok(()),
            Outcome::Failed { code, .. } if code == "ConditionalCheckFailedException" => Ok(()),
            other => anyhow::bail!("cannot write account {account} before the load: {other:?}"),
        };
        retry(LEADER_TIMEOUT, attempt).await?;
    }
    Ok(())
}

pub fn all_lists() -> Vec<ListId> {
    (0..LISTS).collect()
}

fn account_key(account: u64) -> Value {
    json!({ "S": format!("account-{account}") })
}

fn list_key(list: ListId) -> Value {
    json!({ "S": format!("list-{list}") })
}

/// The running clients.
pub struct Load {
    is_stopped: Arc<AtomicBool>,
    clients: JoinSet<(Vec<Transaction>, Vec<u64>, Tally)>,
    next: Arc<AtomicU64>,
}

impl Load {
    /// Starts the clients, and distributes them over the endpoints.
    pub fn start(
        context: &TrialContext,
        endpoints: &[String],
        seed: u64,
        first: Element,
    ) -> anyhow::Result<Load> {
        anyhow::ensure!(!endpoints.is_empty(), "the region has no endpoint");
        let is_stopped = Arc::new(AtomicBool::new(false));
        let next = Arc::new(AtomicU64::new(first));
        let count = context.load.clients.min(CLIENTS_MAX);
        let client_rate = context.load.rate / f64::from(count);
        let mut clients = JoinSet::new();
        for number in 0..count {
            let all: Result<Vec<Client>, _> =
                endpoints.iter().map(|url| Client::new(url)).collect();
            let worker = Worker {
                table: context.table.clone(),
                clock: context.clock,
                endpoints: all?,
                endpoint_index: usize::from(number) % endpoints.len(),
                random: StdRng::seed_from_u64(seed.wrapping_add(u64::from(number))),
                next: Arc::clone(&next),
                transactions: Vec::new(),
                totals: Vec::new(),
                tally: Tally::default(),
            };
            clients
                .spawn(worker.run(Arc::clone(&is_stopped), Pacer::new(context.clock, client_rate)));
        }
        Ok(Load { is_stopped, clients, next })
    }

    /// Stops the clients, waits for their requests in flight, and adds their observations to the history.
    pub async fn finish(mut self, history: &mut History) -> Tally {
        self.is_stopped.store(true, Ordering::Relaxed);
        let mut all = Tally::default();
        while let Some(joined) = self.clients.join_next().await {
            let Ok((transactions, totals, tally)) = joined else { continue };
            history.transactions.extend(transactions);
            history.totals.extend(totals);
            all.done += tally.done;
            all.cancelled += tally.cancelled;
            all.failed += tally.failed;
            all.unknown += tally.unknown;
            all.served.extend(tally.served);
        }
        history.next = self.next.load(Ordering::Relaxed);
        all
    }
}

struct Worker {
    table: String,
    clock: Clock,
    endpoints: Vec<Client>,
    endpoint_index: usize,
    random: StdRng,
    next: Arc<AtomicU64>,
    transactions: Vec<Transaction>,
    totals: Vec<u64>,
    tally: Tally,
}

impl Worker {
    async fn run(
        mut self,
        is_stopped: Arc<AtomicBool>,
        mut pacer: Pacer,
    ) -> (Vec<Transaction>, Vec<u64>, Tally) {
        while !is_stopped.load(Ordering::Relaxed) {
            // The loop is closed: a client does not make up for the time that a slow transaction took.
            pacer.restart(self.clock.now());
            match self.random.random_range(0..10u32) {
                0..4 => self.transfer().await,
                4..8 => self.append().await,
                8 => self.read_total().await,
                _ => self.read_lists().await,
            }
            pacer.tick().await;
        }
        (self.transactions, self.totals, self.tally)
    }

    async fn write(&mut self, updates: Vec<Value>) -> Ending {
        let items: Vec<Value> =
            updates.into_iter().map(|update| json!({ "Update": update })).collect();
        let body = json!({ "TransactItems": items });
        match self.endpoints[self.endpoint_index].call(Operation::TransactWriteItems, &body).await {
            Outcome::Ok(_) => {
                self.tally.done += 1;
                self.tally.served.push(self.clock.now());
                Ending::Done
            }
            Outcome::Failed { code, .. } if code == "TransactionCanceledException" => {
                self.tally.cancelled += 1;
                Ending::Failed
            }
            Outcome::NotSent(_) | Outcome::Failed { .. } => {
                self.tally.failed += 1;
                self.switch_endpoint();
                Ending::Failed
            }
            Outcome::Unknown(_) => {
                self.tally.unknown += 1;
                self.switch_endpoint();
                Ending::Unknown
            }
        }
    }

    /// Switches to the next endpoint.
    fn switch_endpoint(&mut self) {
        self.endpoint_index = (self.endpoint_index + 1) % self.endpoints.len();
    }

    async fn transfer(&mut self) {
        let from = self.random.random_range(0..ACCOUNTS);
        let to = (from + self.random.random_range(1..ACCOUNTS)) % ACCOUNTS;
        let amount = json!({ ":x": { "N": self.random.random_range(1..20u32).to_string() } });
        let debit = json!({
            "TableName": self.table,
            "Key": { "pk": account_key(from) },
            "UpdateExpression": "SET balance = balance - :x",
            "ConditionExpression": "balance >= :x",
            "ExpressionAttributeValues": amount,
        });
        let credit = json!({
            "TableName": self.table,
            "Key": { "pk": account_key(to) },
            "UpdateExpression": "SET balance = balance + :x",
            "ExpressionAttributeValues": amount,
        });
        self.write(vec![debit, credit]).await;
    }

    fn some_lists(&mut self) -> Vec<ListId> {
        let first = self.random.random_range(0..LISTS);
        let count = self.random.random_range(2..5);
        let step = [1, 3, 5][self.random.random_range(0..3usize)];
        (0..count).map(|n| (first + n * step) % LISTS).collect()
    }

    async fn append(&mut self) {
        let lists = self.some_lists();
        let elements: Vec<(ListId, Element)> = lists
            .into_iter()
            .map(|list| (list, self.next.fetch_add(1, Ordering::Relaxed)))
            .collect();
        let update = |(list, element): &(ListId, Element)| {
            json!({
                "TableName": self.table,
                "Key": { "pk": list_key(*list) },
                "UpdateExpression": "SET l = list_append(if_not_exists(l, :none), :one)",
                "ExpressionAttributeValues": {
                    ":none": { "L": [] },
                    ":one": { "L": [{ "N": element.to_string() }] },
                },
            })
        };
        let updates = elements.iter().map(update).collect();
        let invoked = self.clock.now();
        let ending = self.write(updates).await;
        let action = Action::Append(elements, ending);
        self.transactions.push(Transaction { action, invoked, completed: self.clock.now() });
    }

    async fn read_total(&mut self) {
        match read_total(&self.endpoints[self.endpoint_index], &self.table).await {
            Some(total) => self.totals.push(total),
            None => self.switch_endpoint(),
        }
    }

    async fn read_lists(&mut self) {
        let lists = self.some_lists();
        match read_lists(self.clock, &self.endpoints[self.endpoint_index], &self.table, &lists)
            .await
        {
            Some(read) => self.transactions.push(read),
            None => self.switch_endpoint(),
        }
    }
}

/// Reads items in one transaction. Returns `None` if the transaction is cancelled or gets no response.
async fn read(client: &Client, table: &str, keys: Vec<Value>) -> Option<Vec<Value>> {
    let get = |key: Value| json!({ "Get": { "TableName": table, "Key": { "pk": key } } });
    let items: Vec<Value> = keys.into_iter().map(get).collect();
    match client.call(Operation::TransactGetItems, &json!({ "TransactItems": items })).await {
        Outcome::Ok(response) => response["Responses"].as_array().cloned(),
        Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => None,
    }
}

/// The total of all accounts.
pub async fn read_total(client: &Client, table: &str) -> Option<u64> {
    let found = read(client, table, (0..ACCOUNTS).map(account_key).collect()).await?;
    let balance = |response: &Value| response["Item"]["balance"]["N"].as_str()?.parse::<u64>().ok();
    found.iter().map(balance).sum()
}

/// Reads the lists in one transaction.
pub async fn read_lists(
    clock: Clock,
    client: &Client,
    table: &str,
    lists: &[ListId],
) -> Option<Transaction> {
    let invoked = clock.now();
    let found = read(client, table, lists.iter().copied().map(list_key).collect()).await?;
    let elements = |response: &Value| {
        let elements = response["Item"]["l"]["L"].as_array().into_iter().flatten();
        elements
            .map(|element| element["N"].as_str()?.parse().ok())
            .collect::<Option<Vec<Element>>>()
    };
    let read: Option<Vec<(ListId, Vec<Element>)>> = lists
        .iter()
        .zip(&found)
        .map(|(list, response)| Some((*list, elements(response)?)))
        .collect();
    let action = Action::Read(read.context("the list has unexpected elements").ok()?);
    Some(Transaction { action, invoked, completed: clock.now() })
}
