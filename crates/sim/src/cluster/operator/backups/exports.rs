//! The property `exports`: the files of a completed export hold exactly the table at its time, or the changes of its
//! period, and agree with its manifests and its description.

use super::restores::Source;
use super::{BackupOperator, milliseconds, seconds};
use crate::cluster::hosts::host::BUCKET;
use crate::cluster::operator::tables::history_at;
use crate::cluster::properties::contents::compare;
use crate::cluster::record::event::Event;
use crate::cluster::workload::accounts;
use crate::cluster::workload::client::{Failure, values};
use crate::cluster::workload::tables::{key_of, value_of};
use crate::cluster::world::World;
use flate2::read::MultiGzDecoder;
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::io::Read;

impl BackupOperator {
    /// Exports the table at a time, or at the time of the request.
    pub(super) async fn export_at(&mut self, at_ms: u64) {
        let repair = self.damage(&Source::History(at_ms));
        let requested = self.operator.random.chance(600).then_some(at_ms);
        let body = requested.map_or(json!({}), |at_ms| json!({"ExportTime": seconds(at_ms)}));
        if let Some(export) = self.export(body).await {
            self.report(&export, self.check_full(&export, requested));
        }
        if let Some(repair) = repair {
            let _ = repair.await;
        }
    }

    /// Exports the changes from a time until now.
    pub(super) async fn export_since(&mut self, from_ms: u64) {
        let period = json!({"ExportFromTime": seconds(from_ms)});
        let body =
            json!({"ExportType": "INCREMENTAL_EXPORT", "IncrementalExportSpecification": period});
        if let Some(export) = self.export(body).await {
            self.report(&export, self.check_incremental(&export, from_ms));
        }
    }

    fn report(&self, export: &Value, checked: Result<(), String>) {
        match checked {
            Ok(()) => self.world.journal.event(Event::Export, &export["ExportArn"]),
            Err(reason) => self.world.journal.violation("exports", format!("{export}: {reason}")),
        }
    }

    /// Returns the description of the export, if it completes.
    async fn export(&mut self, mut body: Value) -> Option<Value> {
        let table =
            self.retry_until_ok(Operation::DescribeTable, &json!({"TableName": self.table})).await;
        let table_arn = &table["Table"]["TableArn"];
        let token = format!("export{}", self.world.next_number());
        (body["TableArn"], body["S3Bucket"]) = (table_arn.clone(), json!(BUCKET));
        (body["S3Prefix"], body["ClientToken"]) = (json!(token), json!(token));
        let arn = loop {
            match self.client.attempt(Operation::ExportTableToPointInTime, &body).await {
                Ok(mut started) => break started["ExportDescription"]["ExportArn"].take(),
                Err(Failure::Rejected(_)) if self.may_lack_history() => return None,
                Err(failure) => self.operator.wait(format!("{body}: {failure:?}")).await,
            }
        };
        let ended = |response: &Value| {
            Some(&response["ExportDescription"]).filter(|it| it["EndTime"].is_number()).cloned()
        };
        let describe = json!({"ExportArn": arn});
        let export = self.await_response(Operation::DescribeExport, describe, ended).await;
        let is_listed = |listed: &Value| {
            let one =
                listed["ExportSummaries"].as_array()?.iter().find(|it| it["ExportArn"] == arn)?;
            (one["ExportStatus"] == export["ExportStatus"]).then_some(())
        };
        self.await_response(Operation::ListExports, json!({"TableArn": table_arn}), is_listed)
            .await;
        if export["ExportStatus"] == "COMPLETED" {
            return Some(export);
        }
        // Faults can exhaust the export's attempts, but only damage makes a restorable time unavailable.
        self.world.journal.note(format_args!("an export has failed: {}", export["FailureMessage"]));
        if self.was_history_damaged {
            self.world.journal.count(Event::DamageReported);
        } else if export["FailureCode"] == "PointInTimeRecoveryUnavailable" {
            self.report(&export, Err("its time was restorable".to_owned()));
        }
        None
    }

    fn check_full(&self, export: &Value, requested: Option<u64>) -> Result<(), String> {
        let at_ms = milliseconds(&export["ExportTime"]).ok_or("it has no time")?;
        if requested.is_some_and(|requested| requested / 1000 != at_ms / 1000) {
            return Err(format!("{requested:?} was asked for"));
        }
        let items =
            Vec::from_iter(rows(&self.world, export)?.iter().map(|row| row["Item"].clone()));
        let found = values(&items);
        if found.len() != items.len() {
            return Err("it has an item twice".to_owned());
        }
        accounts::check_snapshot(&self.world, "an export", &items);
        compare(&self.world, self.id, &found, &history_at(&self.world, self.id, at_ms))
    }

    /// Applying the export's rows to the table before the period must produce the table at the end of the period.
    fn check_incremental(&self, export: &Value, from_ms: u64) -> Result<(), String> {
        let to_ms = milliseconds(&export["IncrementalExportSpecification"]["ExportToTime"]);
        let to_ms = to_ms.ok_or("it has no end")?;
        let mut found = history_at(&self.world, self.id, from_ms - 1);
        for row in rows(&self.world, export)? {
            let key = key_of(&row["Keys"]);
            let old = match value_of(&row["NewImage"]) {
                Some(value) => found.insert(key, value),
                None => found.remove(&key),
            };
            if old != value_of(&row["OldImage"]) {
                return Err(format!("{row} follows {old:?}"));
            }
        }
        compare(&self.world, self.id, &found, &history_at(&self.world, self.id, to_ms - 1))
    }
}

/// The rows of all data files that the manifests name.
fn rows(world: &World, export: &Value) -> Result<Vec<Value>, String> {
    let read = |key: &Value| {
        let bytes = key.as_str().and_then(|key| world.bucket.peek(&key.into()));
        bytes.ok_or_else(|| format!("{key} is missing"))
    };
    let parse = |bytes: &[u8]| {
        let values = serde_json::Deserializer::from_slice(bytes).into_iter::<Value>();
        values.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())
    };
    let summary = parse(&read(&export["ExportManifest"])?)?.pop().ok_or("the summary is empty")?;
    let mut rows = Vec::new();
    for file in parse(&read(&summary["manifestFilesS3Key"])?)? {
        let stored = read(&file["dataFileS3Key"])?;
        let mut decompressed = Vec::new();
        MultiGzDecoder::new(&stored[..])
            .read_to_end(&mut decompressed)
            .map_err(|it| it.to_string())?;
        let file_rows = parse(&decompressed)?;
        if file["itemCount"] != file_rows.len()
            || file["md5Checksum"] != meridian_interchange::checksum(&stored)
        {
            return Err(format!("{file} does not describe its {} rows", file_rows.len()));
        }
        rows.extend(file_rows);
    }
    if summary["itemCount"] != rows.len() || export["ItemCount"] != rows.len() {
        return Err(format!("it has {} rows, and the summary {summary}", rows.len()));
    }
    Ok(rows)
}
