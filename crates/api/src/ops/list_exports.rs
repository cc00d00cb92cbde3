//! ListExports.

use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::import_export::exports;
use crate::import_export::jobs::{Kind, Page, read_table_arn};
use crate::request::context::RequestContext;

/// Lists exports, newest first. Filtering by a deleted table returns none.
pub fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let page = Page::take(Kind::Export, &mut fields, "MaxResults")?;
    let found = match fields.take_text("TableArn") {
        None => backend.exports(None, page.after, page.limit + 1),
        Some(arn) => match backend.table(read_table_arn(&arn)?) {
            Some(table) => backend.exports(Some(table.id), page.after, page.limit + 1),
            None => Vec::new(),
        },
    };
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut list = Array::open(response.key("ExportSummaries"));
    for export in found.iter().take(page.limit) {
        let mut entry = Object::open(list.element());
        entry.text("ExportArn", &exports::export_arn(&context.region, export));
        entry.text("ExportStatus", exports::status(export));
        entry.text("ExportType", exports::type_name(export));
        entry.close();
    }
    list.close();
    if let Some(last) = page.last(&found) {
        response.text("NextToken", &page.token(last.id));
    }
    response.close();
    Ok(out)
}
