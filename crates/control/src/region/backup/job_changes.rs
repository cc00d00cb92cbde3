//! Applies the commands of exports and imports, with the invariants of `jobs.rs`.
//!
//! Tested by `jobs_tests.rs` and `tests/cancellations.rs`.

use super::jobs::{
    EXPORT_FILTERS_BYTES_MAX, EXPORTS_MAX, ExportCommand, ExportFiles, ExportOutcome, ExportRecord,
    ExportRequest, Failure, IMPORTS_MAX, ImportCommand, ImportRecord, ImportRequest, JobId, Jobs,
    find_by_token, prune, running_count,
};
use crate::region::RegionState;
use crate::region::apply::tables::NewTable;
use crate::region::command::{CommandResult, Done, PartitionPlacement, Refusal};
use crate::table::TableStatus;
use meridian_base::TableId;

/// Replaces the filter of an ended export, which would otherwise appear to be unfiltered.
pub(crate) const DISCARDED_FILTER: &str = r#"{"FilterExpression":"<no longer stored>"}"#;

/// What happens to the record of an ended export when its filter is discarded to make room for another.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FilterEviction {
    RemoveRecord,
    KeepRecord,
}

fn filter_bytes(export: &ExportRecord) -> usize {
    export.request.filter.as_deref().filter(|it| *it != DISCARDED_FILTER).map_or(0, str::len)
}

/// Whether a request equals that of an existing export, ignoring a filter that has been discarded.
fn repeats(request: &ExportRequest, known: &ExportRequest) -> bool {
    if request.filter.is_some() && known.filter.as_deref() == Some(DISCARDED_FILTER) {
        return *request == ExportRequest { filter: request.filter.clone(), ..known.clone() };
    }
    request == known
}

impl Jobs {
    /// Discards the filters of the oldest ended exports until a new one fits. A refusal discards nothing.
    fn make_room_for_filter(
        &mut self,
        new_bytes: usize,
        eviction: FilterEviction,
    ) -> Result<(), Refusal> {
        let running = self.exports.values().filter(|export| export.ended.is_none());
        if new_bytes + running.map(filter_bytes).sum::<usize>() > EXPORT_FILTERS_BYTES_MAX {
            return Err(Refusal::LimitExceeded);
        }
        let mut total = new_bytes + self.exports.values().map(filter_bytes).sum::<usize>();
        self.exports.retain(|_, export| {
            let bytes = filter_bytes(export);
            if total <= EXPORT_FILTERS_BYTES_MAX || export.ended.is_none() || bytes == 0 {
                return true;
            }
            total -= bytes;
            export.request.filter = Some(DISCARDED_FILTER.to_owned());
            eviction == FilterEviction::KeepRecord
        });
        Ok(())
    }

    fn running_export(&mut self, id: JobId) -> Result<&mut ExportRecord, Refusal> {
        self.exports.get_mut(&id).filter(|it| it.ended.is_none()).ok_or(Refusal::Stale)
    }

    fn filling_import(&mut self, id: JobId) -> Result<&mut ImportRecord, Refusal> {
        let import = self.imports.get_mut(&id);
        import.filter(|it| it.counts.is_none() && it.ended.is_none()).ok_or(Refusal::Stale)
    }
}

impl RegionState {
    pub(crate) fn change_export(&mut self, command: &ExportCommand) -> CommandResult {
        match command {
            ExportCommand::Begin { id, table, request } => {
                self.begin_export(*id, *table, request, FilterEviction::RemoveRecord)
            }
            ExportCommand::Start { id, table, request } => {
                self.begin_export(*id, *table, request, FilterEviction::KeepRecord)
            }
            ExportCommand::Writing { id, partitions } => {
                self.jobs.running_export(*id)?.files.partitions.extend(partitions);
                Ok(Done::Job(*id))
            }
            ExportCommand::Abort { id, at_ms, failure } => {
                let export = self.jobs.running_export(*id)?;
                export.ended = Some((*at_ms, ExportOutcome::Failed(failure.clone())));
                export.files.are_abandoned = true;
                Ok(Done::Job(*id))
            }
            ExportCommand::Cleaned { id } => {
                let export = self.jobs.exports.get_mut(id).filter(|it| it.files.are_abandoned);
                export.ok_or(Refusal::Stale)?.files = ExportFiles::default();
                Ok(Done::Job(*id))
            }
            ExportCommand::End { id, at_ms, outcome } => {
                let export = self.jobs.exports.get_mut(id).ok_or(Refusal::JobNotFound)?;
                if export.ended.is_none() {
                    export.ended = Some((*at_ms, outcome.clone()));
                    export.files = ExportFiles::default();
                }
                Ok(Done::Job(*id))
            }
        }
    }

    fn begin_export(
        &mut self,
        id: JobId,
        table: TableId,
        request: &ExportRequest,
        eviction: FilterEviction,
    ) -> CommandResult {
        if let Some(known) = find_by_token(&self.jobs.exports, request.token.as_deref(), id.at_ms) {
            let same = known.table == table && repeats(request, &known.request);
            return if same { Ok(Done::Job(known.id)) } else { Err(Refusal::OtherParameters) };
        }
        let table_name = self.table_by_id(table).ok_or(Refusal::TableNotFound)?.name.clone();
        if running_count(&self.jobs.exports) >= EXPORTS_MAX || self.jobs.exports.contains_key(&id) {
            return Err(Refusal::LimitExceeded);
        }
        if let Some(filter) = &request.filter {
            self.jobs.make_room_for_filter(filter.len(), eviction)?;
        }
        prune(&mut self.jobs.exports, id.at_ms);
        let request = request.clone();
        let files = ExportFiles::default();
        self.jobs
            .exports
            .insert(id, ExportRecord { id, table, table_name, request, ended: None, files });
        Ok(Done::Job(id))
    }

    pub(crate) fn change_import(&mut self, command: &ImportCommand) -> CommandResult {
        match command {
            ImportCommand::Begin { id, request } => self.begin_import(*id, request),
            ImportCommand::MakeTable { id, partitions, at_ms } => {
                self.create_imported_table(*id, partitions, *at_ms)
            }
            ImportCommand::Filled { id, counts, failure } => {
                let import = self.jobs.imports.get_mut(id).ok_or(Refusal::JobNotFound)?;
                if import.counts.is_none() {
                    import.counts = Some(*counts);
                    import.failure = failure.clone();
                    import.progress = None;
                }
                let table = import.table;
                if let Some(table) = self.tables.by_id_mut(table) {
                    table.import = table.import.filter(|import| import != id);
                }
                Ok(Done::Job(*id))
            }
            ImportCommand::End { id, at_ms, failure } => {
                let import = self.jobs.imports.get_mut(id).ok_or(Refusal::JobNotFound)?;
                let failure = if import.is_aborted { &import.failure } else { failure };
                import.ended.get_or_insert_with(|| (*at_ms, failure.clone()));
                Ok(Done::Job(*id))
            }
            ImportCommand::Progress { id, counts } => {
                let known = self.jobs.filling_import(*id)?.progress.get_or_insert_default();
                // A new attempt counts from zero.
                if counts.processed >= known.processed {
                    *known = *counts;
                }
                Ok(Done::Job(*id))
            }
            ImportCommand::Abort { id, failure } => self.abort_import(*id, failure),
        }
    }

    fn abort_import(&mut self, id: JobId, failure: &Failure) -> CommandResult {
        let import = self.jobs.filling_import(id)?;
        import.counts = Some(import.progress.take().unwrap_or_default());
        import.failure = Some(failure.clone());
        import.is_aborted = true;
        let table = import.table;
        if let Ok(record) = self.table_mut(table) {
            record.status = TableStatus::Deleting;
            self.delete_indexes(table);
        }
        Ok(Done::Job(id))
    }

    fn begin_import(&mut self, id: JobId, request: &ImportRequest) -> CommandResult {
        let region = self.region.ok_or(Refusal::NotInitialised)?;
        let known = find_by_token(&self.jobs.imports, request.token.as_deref(), id.at_ms);
        if known.is_some_and(|known| known.request.table_name != request.table_name) {
            return Err(Refusal::OtherParameters);
        }
        if let Some(known) = known.filter(|known| known.ended.is_none()) {
            return Ok(Done::Job(known.id));
        }
        if let Some(table) = self.tables.get(&request.table_name) {
            return Err(Refusal::TableExists { table: table.id });
        }
        if let Some(known) = known {
            return Ok(Done::Job(known.id));
        }
        request.definition.check().map_err(Refusal::Definition)?;
        if running_count(&self.jobs.imports) >= IMPORTS_MAX || self.jobs.imports.contains_key(&id) {
            return Err(Refusal::LimitExceeded);
        }
        let table = self.claim_table_id(region, None)?;
        prune(&mut self.jobs.imports, id.at_ms);
        let import = ImportRecord {
            id,
            table,
            request: request.clone(),
            counts: None,
            failure: None,
            ended: None,
            progress: None,
            is_aborted: false,
        };
        self.jobs.imports.insert(id, import);
        Ok(Done::Job(id))
    }

    fn create_imported_table(
        &mut self,
        id: JobId,
        partitions: &[PartitionPlacement],
        created_ms: u64,
    ) -> CommandResult {
        let import = self.jobs.imports.get(&id).ok_or(Refusal::JobNotFound)?;
        let table = import.table;
        let name = import.request.table_name.clone();
        if import.counts.is_some() || import.ended.is_some() {
            return Err(Refusal::JobNotFound);
        }
        if self.table_by_id(table).is_some() {
            return Ok(Done::Table(table));
        }
        let definition = import.request.definition.clone();
        let new = NewTable {
            definition: &definition,
            partitions,
            forced: Some(table),
            global: None,
            own: &[],
            restore: None,
            created_ms,
        };
        let done = self.create_table(&name, &new)?;
        if let Some(record) = self.tables.get_mut(&name) {
            record.import = Some(id);
        }
        Ok(done)
    }
}
