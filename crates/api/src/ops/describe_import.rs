//! DescribeImport.

use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::import_export::imports;
use crate::import_export::jobs::{Kind, read_arn};
use crate::request::context::RequestContext;

/// Describes an import, even if its table has been deleted.
pub fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let arn = fields.take_text("ImportArn").unwrap_or_default();
    let (table, id) = read_arn(Kind::Import, &context.region, &arn)?;
    let import = backend.import(id).filter(|import| import.request.table_name == table);
    let import = import.ok_or_else(|| Kind::Import.unknown_job_error(&arn))?;
    Ok(imports::describe(context, &import))
}
