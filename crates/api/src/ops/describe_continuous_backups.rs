//! DescribeContinuousBackups.

use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::backups::point_in_time;
use crate::tables::table_lookup;

pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let name = table_lookup::take_name(&mut fields);
    let table = point_in_time::find_table(backend, &name)
        .ok_or_else(|| point_in_time::table_not_found_error(&name))?;
    point_in_time::describe(backend, &table).await
}
