//! ImportTable.
//!
//! Problems with the bucket or its contents are reported by the import job, not in this response.
//! The table name is not reserved, so the second of two imports into the same name fails.
//!
//! Tested by `imports.txt` and `cluster_tests/backup/jobs.rs`.

use meridian_control::region::{ImportFormat, ImportRequest};
use meridian_interchange::check_header;
use meridian_wire::{ApiError, Fields, Node, Operation};

use super::create_table;
use crate::backend::Backend;
use crate::errors::validation_error;
use crate::import_export::jobs::{pattern_mismatch_error, take_location, take_token};
use crate::import_export::{echo, imports};
use crate::indexes::vector_definitions;
use crate::request::context::RequestContext;
use crate::tables::{named_keys, quotas, table_lookup};

/// The valid CSV delimiters, as they appear in DynamoDB's error message.
const DELIMITERS: &str = ",;:|\t ";
/// The pattern of a column name: printable ASCII except commas and double quotes.
const COLUMN_PATTERN: &str = r"[\x20-\x21\x23-\x2B\x2D-\x7E]*";

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let token = take_token(&mut fields)?;
    let source = fields.take_fields("S3BucketSource");
    let mut source = source.expect("S3BucketSource is required by the constraints");
    let from = take_location(&mut source, "S3KeyPrefix", "s3BucketSource.s3Bucket")?;
    let format = format(&mut fields)?;
    let compression = imports::take_compression(&mut fields);
    let specified = fields.take_fields("TableCreationParameters");
    let specified = specified.expect("TableCreationParameters is required by the constraints");
    let parameters = echo::to_json(&specified);
    let mut specified = specified.moved_to(Operation::CreateTable);
    let table_name = table_lookup::take_name(&mut specified);
    let mut definition = Box::new(create_table::take_definition(&mut specified)?);
    vector_definitions::check(&definition)?;
    quotas::check_new(&definition, &context.region)?;
    named_keys::resolve_for_new_table(backend, &context.region, &mut definition)?;
    let request = ImportRequest {
        token,
        from,
        format,
        compression,
        table_name: table_name.clone(),
        definition,
        parameters,
    };
    let begun = backend.begin_import(request).await;
    let import = begun.map_err(|error| imports::start_error(error, &table_name))?;
    Ok(imports::describe(context, &import))
}

fn format(fields: &mut Fields) -> Result<ImportFormat, ApiError> {
    let name = fields.take_text("InputFormat").unwrap_or_default();
    let csv = fields.take_fields("InputFormatOptions").map(|mut one| one.take_fields("Csv"));
    let csv = csv.flatten();
    match name.as_str() {
        "CSV" => {
            let Some(mut csv) = csv else {
                return Ok(ImportFormat::Csv { delimiter: None, header: None });
            };
            let delimiter = csv.take_text("Delimiter").map(|text| delimiter(&text)).transpose()?;
            let header = csv.take_list("HeaderList");
            let header: Option<Vec<String>> =
                header.map(|list| list.into_iter().map(Node::into_text).collect());
            let names = header.as_deref().unwrap_or_default();
            names.iter().enumerate().try_for_each(|(index, name)| check_column(index, name))?;
            check_header(names)
                .map_err(|reason| validation_error(format!("Invalid Request: {reason}")))?;
            Ok(ImportFormat::Csv { delimiter, header })
        }
        _ if csv.is_some() => Err(validation_error(format!(
            "Invalid Request: Unsupported InputFormatOptions for the given input format: {name}."
        ))),
        "ION" => Ok(ImportFormat::Ion),
        _ => Ok(ImportFormat::DynamoDbJson),
    }
}

fn delimiter(text: &str) -> Result<char, ApiError> {
    let mut characters = text.chars();
    match (characters.next(), characters.next()) {
        (Some(one), None) if DELIMITERS.contains(one) => Ok(one),
        _ => Err(pattern_mismatch_error(
            text,
            "inputFormatOptions.csv.delimiter",
            &format!("[{DELIMITERS}]"),
        )),
    }
}

/// Validates the name of the column at a zero-based index.
fn check_column(index: usize, name: &str) -> Result<(), ApiError> {
    if name.bytes().all(|byte| matches!(byte, b' '..=b'~') && !b"\",".contains(&byte)) {
        return Ok(());
    }
    let path = format!("inputFormatOptions.csv.headerList.{}.member", index + 1);
    Err(pattern_mismatch_error(name, &path, COLUMN_PATTERN))
}
