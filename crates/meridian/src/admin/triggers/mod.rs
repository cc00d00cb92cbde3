//! `admin trigger`.
//!
//! Tested by `tests/operations/triggers/`.

pub(super) mod args;

use super::ask::Cluster;
use super::show;
use args::{OptionArgs, TriggerCommand};
use meridian_admin::calls;
use meridian_admin::health::merged;
use meridian_admin::types::{
    CreateTriggerRequest, DeleteTriggerRequest, TriggerDescription, TriggerOptions,
    UpdateTriggerRequest,
};
use serde_json::{Value, json};

pub(super) async fn run(cluster: &Cluster, command: &TriggerCommand) -> anyhow::Result<Value> {
    let update = |name: &String, options| {
        calls::update_trigger(&UpdateTriggerRequest { name: name.clone(), options })
    };
    let paused = |it| TriggerOptions { paused: Some(it), ..TriggerOptions::default() };
    let call = match command {
        TriggerCommand::List => {
            let all = cluster.read_any(&calls::triggers()).await?.triggers;
            return Ok(
                json!({"triggers": all.into_iter().map(row).collect::<anyhow::Result<Vec<_>>>()?}),
            );
        }
        TriggerCommand::Status => {
            return Ok(
                json!({"triggers": merged(cluster.read_all_regions(&calls::status()).await?).triggers}),
            );
        }
        TriggerCommand::Create {
            name,
            table,
            origin,
            from_trim_horizon,
            allow_missing_stream,
            options,
        } => {
            if !origin {
                cluster.single_region()?;
            }
            calls::create_trigger(&CreateTriggerRequest {
                name: name.clone(),
                table: table.clone(),
                origin: *origin,
                from_trim_horizon: *from_trim_horizon,
                allow_missing_stream: *allow_missing_stream,
                options: options_of(options.clone()),
            })
        }
        TriggerCommand::Update { name, options } => update(name, options_of(options.clone())),
        TriggerCommand::Pause { name } => update(name, paused(true)),
        TriggerCommand::Resume { name } => update(name, paused(false)),
        TriggerCommand::Delete { name } => {
            calls::delete_trigger(&DeleteTriggerRequest { name: name.clone() })
        }
    };
    row(cluster.send_change_where_known(&call).await?)
}

fn row(
    TriggerDescription { name, table, region, options }: TriggerDescription,
) -> anyhow::Result<Value> {
    let mode = if region.is_some() { "regional" } else { "origin" };
    show::merge_objects(vec![
        json!({"name": name, "table": table, "mode": mode, "region": region}),
        json!(options),
    ])
}

fn options_of(args: OptionArgs) -> TriggerOptions {
    TriggerOptions {
        destination: args.destination,
        paused: None,
        batch_size: args.batch_size,
        batch_window_s: args.batch_window_s,
        filters: args.filter.map(|all| all.into_iter().filter(|it| !it.is_empty()).collect()),
        report_batch_item_failures: args.report_batch_item_failures,
        bisect: args.bisect,
        max_retries: args.max_retries,
        max_record_age_s: args.max_record_age_s,
        on_failure: args.on_failure,
    }
}
