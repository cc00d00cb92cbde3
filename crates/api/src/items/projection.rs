//! Which parts of items a read returns.

use meridian_expression::{Path, Placeholders, Projection};
use meridian_model::{Item, KeyNames, LazyItem};
use meridian_wire::{ApiError, Fields, Node, write_lazy_item};

use crate::errors::{expression_error, invalid_parameter_error};

/// The attributes that a read returns: all of them, or a projection.
#[derive(Debug, Clone, Default)]
pub struct Selection(Option<Projection>);

impl Selection {
    /// Takes `ProjectionExpression` or `AttributesToGet` out of a request.
    pub fn take(fields: &mut Fields, placeholders: &mut Placeholders) -> Result<Self, ApiError> {
        if let Some(text) = fields.take_text("ProjectionExpression") {
            let projection = Projection::parse(&text, placeholders).map_err(expression_error)?;
            return Ok(Selection(Some(projection)));
        }
        if !fields.shape_has_member("AttributesToGet") {
            return Ok(Selection(None));
        }
        let Some(names) = fields.take_list("AttributesToGet") else { return Ok(Selection(None)) };
        let names: Vec<String> = names.into_iter().map(Node::into_text).collect();
        let repeated = (0..names.len()).find(|index| names[..*index].contains(&names[*index]));
        if let Some(index) = repeated {
            return Err(invalid_parameter_error(format!(
                "Duplicate value in attribute name: {}",
                names[index]
            )));
        }
        let paths = names.into_iter().map(Path::new).collect();
        Projection::new(paths)
            .map(|projection| Selection(Some(projection)))
            .map_err(expression_error)
    }

    /// Whether the request has a projection.
    pub fn is_partial(&self) -> bool {
        self.0.is_some()
    }

    /// The top-level attributes in the projection. Empty if the request has no projection.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let paths = self.0.iter().flat_map(Projection::paths);
        paths.map(|path| &*path.attribute)
    }

    /// Refuses paths into key attributes.
    pub fn check_keys(&self, schema: &dyn KeyNames) -> Result<(), ApiError> {
        self.0
            .as_ref()
            .map_or(Ok(()), |projection| projection.check_keys(schema).map_err(expression_error))
    }

    pub fn project(&self, item: Item) -> Item {
        self.0.as_ref().map(|projection| projection.project(&item)).unwrap_or(item)
    }

    /// Writes the projected attributes of an item.
    pub fn write(&self, out: &mut Vec<u8>, item: LazyItem) -> Result<(), ApiError> {
        let parts = match &self.0 {
            None => item,
            Some(projection) => LazyItem::Decoded(projection.project(&decode_item(item)?)),
        };
        write_lazy_item(out, &parts).map_err(|_| ApiError::InternalServerError)
    }
}

/// Decodes an item. Its record passed the checksum, so a decoding failure is an internal error.
pub fn decode_item(item: LazyItem) -> Result<Item, ApiError> {
    item.into_item().map_err(|_| ApiError::InternalServerError)
}
