//! BatchExecuteStatement.
//!
//! # Invariants
//!
//! - Each statement gets its own response, in request order: an item, an error, or neither.
//! - A batch of reads and writes is refused before anything runs.
//!
//! Tested by `tests/golden/partiql_batch.txt`.

use futures_util::future::join_all;
use meridian_expression::partiql::Statement;
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields, table_name, write_lazy_item};

use crate::backend::Backend;
use crate::errors::{RequestError, validation_error};
use crate::items::capacity::{Consumed, ReturnCapacity};
use crate::partiql::{self, Outcome, Plan, Request, SingleItem};
use meridian_routing::fencing::Tokens;

pub async fn run(
    backend: &dyn Backend,
    mut fields: Fields,
    fencing_tokens: Option<&Tokens>,
) -> Result<Vec<u8>, RequestError> {
    let return_capacity = ReturnCapacity::take(&mut fields);
    let list = fields.take_list("Statements").unwrap_or_default();
    let requests = list
        .into_iter()
        .map(|node| Request::take(&mut node.into_fields()))
        .collect::<Result<Vec<Request>, ApiError>>()?;
    let members: Vec<Member> = requests.into_iter().map(Member::read).collect();
    check_kinds(&members)?;
    let tables: Vec<Option<String>> = members.iter().map(Member::table).collect();
    let outcomes =
        join_all(members.into_iter().map(|member| member.run(backend, fencing_tokens))).await;
    if fencing_tokens.is_some()
        && let Some(error) = hold_error(&outcomes)
    {
        return Err(error);
    }
    Ok(encode_response(return_capacity, &tables, &outcomes))
}

/// Returns the error with which a router holds and resends the whole batch. There is one only if
/// every statement was refused as unavailable.
fn hold_error(outcomes: &[Result<Outcome, RequestError>]) -> Option<RequestError> {
    let mut hold = None;
    for outcome in outcomes {
        let failure = outcome.as_ref().err()?;
        if !matches!(failure.error, ApiError::ServiceUnavailable(_)) {
            return None;
        }
        hold = failure.hold.or(hold);
    }
    let first = outcomes.first()?.as_ref().err()?;
    Some(first.clone().with_hold(Some(hold?)))
}

/// One statement of a batch, with the result of parsing it.
struct Member {
    request: Request,
    statement: Result<Statement, ApiError>,
}

impl Member {
    fn read(request: Request) -> Self {
        let statement = request.statement();
        Member { request, statement }
    }

    /// The table as the statement names it.
    fn table(&self) -> Option<String> {
        self.statement.as_ref().ok().map(|statement| statement.table().to_owned())
    }

    async fn run(
        self,
        backend: &dyn Backend,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<Outcome, RequestError> {
        let single_item = match partiql::plan(
            backend,
            self.statement?,
            self.request.old_on_failure,
            fencing_tokens,
        )? {
            Plan::SingleItem(read) => SingleItem::Read(read, self.request.consistency),
            Plan::Write(write) => SingleItem::Write(write),
            Plan::Pages(_) => {
                return Err(validation_error(
                    "Select statements within BatchExecuteStatement must specify the primary key \
                     in the where clause.",
                )
                .into());
            }
        };
        partiql::run_single_item(backend, single_item, fencing_tokens).await
    }
}

fn check_kinds(members: &[Member]) -> Result<(), ApiError> {
    let mut kinds = members.iter().filter_map(|member| member.statement.as_ref().ok());
    let first = kinds.next().map(Statement::reads);
    if kinds.all(|statement| Some(statement.reads()) == first) {
        return Ok(());
    }
    Err(validation_error(
        "A batch must consist of read statements only or of write statements only",
    ))
}

fn encode_response(
    return_capacity: ReturnCapacity,
    tables: &[Option<String>],
    outcomes: &[Result<Outcome, RequestError>],
) -> Vec<u8> {
    let mut units: Vec<(String, Consumed)> = Vec::new();
    for (name, outcome) in tables.iter().zip(outcomes) {
        let Some(name) = name else { continue };
        let Ok(outcome) = outcome else { continue };
        match units.iter_mut().find(|(table, _)| table == name) {
            Some((_, sum)) => sum.add(outcome.consumed.clone()),
            None => units.push((name.clone(), outcome.consumed.clone())),
        }
    }
    let mut out = Vec::with_capacity(256);
    let mut object = Object::open(&mut out);
    return_capacity.write_list(&mut object, &units);
    let mut responses = Array::open(object.key("Responses"));
    for (table, outcome) in tables.iter().zip(outcomes) {
        let mut response = Object::open(responses.element());
        match outcome {
            Err(failure) => write_error(response.key("Error"), &failure.error),
            Ok(Outcome { item: Some(item), .. }) => {
                response.key("Item").extend_from_slice(item.as_ref())
            }
            Ok(Outcome { item: None, .. }) => {}
        }
        if let Some(table) = table {
            response.text("TableName", table_name(table));
        }
        response.close();
    }
    responses.close();
    object.close();
    out
}

fn write_error(out: &mut Vec<u8>, error: &ApiError) {
    let mut object = Object::open(out);
    object.text("Code", error_code(error));
    if let ApiError::ConditionalCheckFailed(Some(item)) = error {
        write_lazy_item(object.key("Item"), item).expect("this process encoded the item");
    }
    if let Some(message) = error.message() {
        object.text("Message", &message);
    }
    object.close();
}

/// The code of an error within a batch (AWS API reference, `BatchStatementError`).
fn error_code(error: &ApiError) -> &'static str {
    match error {
        ApiError::Validation(_) | ApiError::IndexNotReadable(_) => "ValidationError",
        ApiError::ConditionalCheckFailed(_) => "ConditionalCheckFailed",
        ApiError::DuplicateItem(_) => "DuplicateItem",
        ApiError::ResourceNotFound(_) => "ResourceNotFound",
        ApiError::ItemCollectionSizeLimitExceeded(_) => "ItemCollectionSizeLimitExceeded",
        ApiError::RequestLimitExceeded(_) => "RequestLimitExceeded",
        ApiError::ProvisionedThroughputExceeded(..) => "ProvisionedThroughputExceeded",
        ApiError::TransactionConflict(_) => "TransactionConflict",
        ApiError::AccessDenied(_) => "AccessDenied",
        // The statement was not applied and can be retried. No other code conveys that.
        ApiError::Throttling(..)
        | ApiError::ServiceUnavailable(_)
        | ApiError::RpoLimitReached(_)
        | ApiError::NoQuorum(_) => "ThrottlingError",
        _ => "InternalServerError",
    }
}
