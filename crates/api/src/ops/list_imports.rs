//! ListImports.

use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::import_export::imports;
use crate::import_export::jobs::{Kind, Page, read_table_arn};
use crate::request::context::RequestContext;

/// Lists imports, newest first. Filtering by a deleted table still returns its imports.
pub fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let page = Page::take(Kind::Import, &mut fields, "PageSize")?;
    let arn = fields.take_text("TableArn");
    let table = arn.as_deref().map(read_table_arn).transpose()?;
    let found = backend.imports(table, page.after, page.limit + 1);
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut list = Array::open(response.key("ImportSummaryList"));
    for import in found.iter().take(page.limit) {
        imports::summarize(list.element(), context, import);
    }
    list.close();
    if let Some(last) = page.last(&found) {
        response.text("NextToken", &page.token(last.id));
    }
    response.close();
    Ok(out)
}
