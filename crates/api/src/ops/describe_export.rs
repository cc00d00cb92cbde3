//! DescribeExport.

use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::import_export::exports;
use crate::import_export::jobs::{Kind, read_arn};
use crate::request::context::RequestContext;

/// Describes an export, even if its table has been deleted.
pub fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let arn = fields.take_text("ExportArn").unwrap_or_default();
    let (table, id) = read_arn(Kind::Export, &context.region, &arn)?;
    let export = backend.export(id).filter(|export| export.table_name == table);
    let export = export.ok_or_else(|| Kind::Export.unknown_job_error(&arn))?;
    Ok(exports::describe(context, &export))
}
