//! `AttributeUpdates`.

use meridian_expression::{Path, SetOperand, SetValue, Update, UpdateAction};
use meridian_model::AttributeValue;
use meridian_partition::Refusal;
use meridian_wire::{ApiError, Fields, Wording};

use crate::errors::{expression_error, invalid_parameter_error, validation_error};

/// Takes `AttributeUpdates`, which has one action per attribute.
pub fn take_updates(fields: &mut Fields, wording: Wording) -> Result<Option<Update>, ApiError> {
    let Some(entries) = fields.take_map("AttributeUpdates") else { return Ok(None) };
    let actions = entries.into_iter().map(|(name, entry)| {
        if name.is_empty() {
            return Err(validation_error("Empty attribute name"));
        }
        let mut entry = entry.into_fields();
        let value = entry.take_value("Value").map(|value| value.validate(wording)).transpose()?;
        parse_action(Path::new(name), entry.take_text("Action").as_deref(), value)
    });
    let actions = actions.collect::<Result<Vec<_>, ApiError>>()?;
    Update::new(actions).map(Some).map_err(expression_error)
}

/// The default action is PUT. Only DELETE may omit the value.
fn parse_action(
    path: Path,
    action: Option<&str>,
    value: Option<AttributeValue>,
) -> Result<UpdateAction, ApiError> {
    use AttributeValue as V;
    match (action, value) {
        (Some("DELETE"), None) => Ok(UpdateAction::Remove(path)),
        (_, None) => Err(invalid_parameter_error(
            "Only DELETE action is allowed when no attribute value is specified",
        )),
        (Some("DELETE"), Some(value)) => match value {
            V::Ss(_) | V::Ns(_) | V::Bs(_) => Ok(UpdateAction::Delete(path, value.into())),
            V::S(_) | V::N(_) | V::B(_) | V::Bool(_) | V::Null | V::L(_) | V::M(_) => {
                Err(invalid_parameter_error(format!(
                    "DELETE action with value is not supported for the type {}",
                    value.type_name()
                )))
            }
        },
        (Some("ADD"), Some(value)) => match value {
            V::N(_) | V::Ss(_) | V::Ns(_) | V::Bs(_) | V::L(_) => {
                Ok(UpdateAction::Add(path, value.into()))
            }
            V::S(_) | V::B(_) | V::Bool(_) | V::Null | V::M(_) => Err(invalid_parameter_error(
                format!("ADD action is not supported for the type {}", value.type_name()),
            )),
        },
        (_, Some(value)) => Ok(UpdateAction::Set(path, SetValue::Operand(SetOperand::from(value)))),
    }
}

/// The error for a refused update that was given without an expression.
pub fn refusal_error(refusal: Refusal) -> ApiError {
    match refusal {
        Refusal::OperandType => validation_error("Type mismatch for attribute to update"),
        other => validation_error(other.to_string()),
    }
}
