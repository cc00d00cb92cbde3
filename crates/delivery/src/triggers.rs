//! The admin calls that create, change, list and delete triggers.
//!
//! # Invariants
//!
//! - A trigger receives every write that begins after its creation has returned.
//! - Repeating a creation changes nothing.
//! - New filters must be able to match. Stored ones that cannot are reported, and do not prevent other changes.
//!
//! Tested by `cluster_tests/delivery/admin.rs` of `meridian-node`.

use super::destination::Delivery;
use super::filter::Pattern;
use super::filter::feasibility::RecordShape;
use super::subscription::KINESIS;
use meridian_admin::backend::{AdminError, TriggerCall};
use meridian_admin::types::{CreateTriggerRequest, TriggerDescription, TriggerOptions, Triggers};
use meridian_base::{CLOCK_SKEW_MS_MAX, boxed};
use meridian_control::global::{
    Command, GlobalState, TRIGGERS_MAX, TriggerChange, TriggerSettings, TriggerSource,
};
use meridian_control::region::STREAM_KEPT_MS;
use meridian_replica::errors::admin_result;
use meridian_runtime as rt;
use std::ops::RangeInclusive;
use std::time::Duration;

const NAME_BYTES_MAX: usize = 255;
const BATCH_SIZE_DEFAULT: u32 = 100;
const FILTERS_MAX: usize = 10;
const FILTER_BYTES_MAX: usize = 4096;
const UNLIMITED: i64 = -1;
/// After this time, the starting time of a new trigger has passed on every clock of the cluster.
const START_DELAY: Duration = Duration::from_millis(4 * CLOCK_SKEW_MS_MAX);

pub fn list(global: &GlobalState) -> Triggers {
    Triggers {
        triggers: global
            .triggers()
            .iter()
            .map(|(name, it)| describe(name, &it.source, &it.settings))
            .collect(),
    }
}

fn describe(name: &str, source: &TriggerSource, settings: &TriggerSettings) -> TriggerDescription {
    let seconds = |ms: u64| (ms / 1000).cast_signed();
    let options = TriggerOptions {
        destination: Some(settings.destination.clone()),
        paused: Some(settings.is_paused),
        batch_size: Some(settings.batch_size.into()),
        batch_window_s: Some(seconds(settings.batch_window_ms)),
        filters: Some(settings.filters.clone()),
        report_batch_item_failures: Some(settings.reports_item_failures),
        bisect: Some(settings.bisects),
        max_retries: Some(settings.retries_max.map_or(UNLIMITED, i64::from)),
        max_record_age_s: Some(settings.record_age_ms_max.map_or(UNLIMITED, seconds)),
        on_failure: settings.failure_destination.clone(),
    };
    TriggerDescription {
        name: name.to_owned(),
        table: source.table.clone(),
        region: source.region.clone(),
        options,
    }
}

/// Executes an admin call. `global` must have been confirmed as current during the call.
#[boxed]
pub async fn execute_call(
    delivery: &Delivery,
    global: &GlobalState,
    call: TriggerCall,
) -> Result<TriggerDescription, AdminError> {
    let existing = |name: &str| {
        global
            .triggers()
            .get(name)
            .ok_or_else(|| AdminError::NotFound(format!("there is no trigger {name}")))
    };
    match call {
        TriggerCall::Create(request) => create(delivery, global, request).await,
        TriggerCall::Update(request) => {
            let old = existing(&request.name)?;
            let settings = apply_options(delivery, old.settings.clone(), request.options)
                .map_err(AdminError::Invalid)?;
            if settings.filters != old.settings.filters {
                check_filters(delivery, &old.source, &settings.filters).await?;
            }
            let described = describe(&request.name, &old.source, &settings);
            propose(
                delivery,
                request.name,
                TriggerChange::Update { version: old.version, settings },
            )
            .await?;
            Ok(described)
        }
        TriggerCall::Delete(request) => {
            let old = existing(&request.name)?;
            propose(delivery, request.name.clone(), TriggerChange::Delete { id: old.id }).await?;
            Ok(describe(&request.name, &old.source, &old.settings))
        }
    }
}

async fn propose(
    delivery: &Delivery,
    name: String,
    change: TriggerChange,
) -> Result<(), AdminError> {
    admin_result(
        delivery.node.control.global(&Command::Trigger { name, change: Box::new(change) }).await,
    )
    .map(drop)
}

async fn create(
    delivery: &Delivery,
    global: &GlobalState,
    request: CreateTriggerRequest,
) -> Result<TriggerDescription, AdminError> {
    check_source(delivery, &request).await?;
    let CreateTriggerRequest { name, table, origin, from_trim_horizon, options, .. } = request;
    let defaults = TriggerSettings { batch_size: BATCH_SIZE_DEFAULT, ..TriggerSettings::default() };
    let settings = apply_options(delivery, defaults, options).map_err(AdminError::Invalid)?;
    let node = &delivery.node;
    let since_ms =
        if from_trim_horizon { 0 } else { node.options.clock.now_ms() + CLOCK_SKEW_MS_MAX };
    let source =
        TriggerSource { table, region: (!origin).then(|| node.options.region.clone()), since_ms };
    let described = describe(&name, &source, &settings);
    match global.triggers().get(&name) {
        Some(old)
            if describe(&name, &old.source, &old.settings) == described
                && (old.source.since_ms == 0) == from_trim_horizon => {}
        Some(_) => {
            return Err(AdminError::Refused(format!(
                "trigger {name} exists with other settings; use `meridian admin trigger update`, or another name"
            )));
        }
        None if global.triggers().len() >= TRIGGERS_MAX => {
            return Err(AdminError::Refused(format!(
                "a cluster has at most {TRIGGERS_MAX} triggers"
            )));
        }
        None if node.clock.is_wrong() => {
            return Err(AdminError::Unavailable(format!(
                "the clock of node {} is wrong; use another node",
                node.id()
            )));
        }
        None => {
            check_filters(delivery, &source, &settings.filters).await?;
            propose(delivery, name, TriggerChange::Create(source, settings)).await?;
        }
    }
    if !from_trim_horizon {
        rt::sleep(START_DELAY).await;
    }
    Ok(described)
}

async fn check_source(
    delivery: &Delivery,
    request: &CreateTriggerRequest,
) -> Result<(), AdminError> {
    let CreateTriggerRequest { name, table, .. } = request;
    let is_name = |text: &str| {
        (1..=NAME_BYTES_MAX).contains(&text.len())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
    };
    if !is_name(name) || !is_name(table) || name == KINESIS {
        return Err(AdminError::Invalid(format!(
            "the names of a trigger and its table have up to {NAME_BYTES_MAX} letters, digits, `_`, `-` and `.`, and \
             no trigger can be named `{KINESIS}`"
        )));
    }
    let state = delivery.node.confirmed_region_state().await;
    let state = state
        .ok_or_else(|| AdminError::Unavailable("the region group has no leader".to_owned()))?;
    match state.tables().get(table).filter(|it| it.is_visible()) {
        Some(it) if request.origin && it.strong().is_some() => Err(AdminError::Refused(format!(
            "the writes to strong table {table} have no origin; create the trigger for one region"
        ))),
        _ if request.allow_missing_stream => Ok(()),
        None => Err(AdminError::table_not_found(table)),
        Some(it) if it.definition.stream.is_none() || !it.streamless.is_empty() => {
            Err(AdminError::Refused(format!(
                "table {table} has no enabled stream; enable it with UpdateTable, and wait until the table is ACTIVE"
            )))
        }
        Some(_) => Ok(()),
    }
}

async fn check_filters(
    delivery: &Delivery,
    source: &TriggerSource,
    filters: &[String],
) -> Result<(), AdminError> {
    if filters.is_empty() {
        return Ok(());
    }
    // This node cannot check another region's table. That region reports a filter that cannot match in its status.
    let region = source.region.as_deref();
    let state = match region.is_none_or(|it| it == delivery.node.options.region) {
        true => delivery.node.confirmed_region_state().await,
        false => None,
    };
    let table = state.as_ref().and_then(|it| it.tables().get(&source.table));
    let records = RecordShape::of(&source.table, region, table.map(|it| &it.definition));
    records.check(filters).map_err(AdminError::Invalid)
}

fn check_range(option: &str, value: i64, range: RangeInclusive<u32>) -> Result<u32, String> {
    let valid = u32::try_from(value).ok().filter(|it| range.contains(it));
    valid.ok_or_else(|| {
        format!("`{option}` must be from {} to {}; found {value}", range.start(), range.end())
    })
}

fn apply_options(
    delivery: &Delivery,
    mut settings: TriggerSettings,
    options: TriggerOptions,
) -> Result<TriggerSettings, String> {
    let ms = |seconds: u32| u64::from(seconds) * 1000;
    let limit = |option, value, range| {
        (value != UNLIMITED).then(|| check_range(option, value, range)).transpose()
    };
    let handler = |name: String| delivery.handler(&name).map(|_| name);
    settings.destination = options.destination.map_or(Ok(settings.destination), handler)?;
    settings.is_paused = options.paused.unwrap_or(settings.is_paused);
    settings.bisects = options.bisect.unwrap_or(settings.bisects);
    settings.reports_item_failures =
        options.report_batch_item_failures.unwrap_or(settings.reports_item_failures);
    settings.filters = options.filters.unwrap_or(settings.filters);
    if let Some(name) = options.on_failure {
        settings.failure_destination = (!name.is_empty()).then(|| handler(name)).transpose()?;
    }
    if let Some(size) = options.batch_size {
        settings.batch_size = check_range("batch_size", size, 1..=10_000)?;
    }
    if let Some(seconds) = options.batch_window_s {
        settings.batch_window_ms = ms(check_range("batch_window_s", seconds, 0..=300)?);
    }
    if let Some(retries) = options.max_retries {
        settings.retries_max = limit("max_retries", retries, 0..=10_000)?;
    }
    if let Some(seconds) = options.max_record_age_s {
        settings.record_age_ms_max = limit("max_record_age_s", seconds, 60..=604_800)?.map(ms);
    }
    check_settings(&settings).map(|()| settings)
}

fn check_settings(settings: &TriggerSettings) -> Result<(), String> {
    if settings.destination.is_empty() {
        return Err("`destination` is required".to_owned());
    }
    if settings.failure_destination.as_ref() == Some(&settings.destination) {
        return Err("`on_failure` must differ from `destination`".to_owned());
    }
    if settings.record_age_ms_max.unwrap_or(STREAM_KEPT_MS) < 2 * settings.batch_window_ms {
        return Err("`max_record_age_s` must be at least twice `batch_window_s`, or waiting records could be discarded".to_owned());
    }
    if settings.filters.len() > FILTERS_MAX
        || settings.filters.iter().any(|it| it.len() > FILTER_BYTES_MAX)
    {
        return Err(format!(
            "a trigger has at most {FILTERS_MAX} filters of {FILTER_BYTES_MAX} bytes each"
        ));
    }
    (1..).zip(&settings.filters).try_for_each(|(number, text)| {
        Pattern::parse(text)
            .map(drop)
            .map_err(|error| format!("filter {number} is not valid: {error}"))
    })
}
