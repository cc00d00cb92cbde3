//! Computes what the actions write, then writes it in one walk along the tree of paths.

use std::collections::BTreeMap;

use meridian_base::limits::{ITEM_BYTES_MAX, NESTING_LEVELS_MAX};
use meridian_model::{AttributeValue, Item, depth, value_bytes};

use crate::ast::{SetOperand, SetValue, UpdateAction};
use crate::error::{ExpressionError, UpdateError};
use crate::path::Step;
use crate::path_tree::{PathNode, PathTree};

/// Whether an update changes an existing item or creates one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    ExistingItem,
    NewItem,
}

/// What an action does at its path.
enum Write {
    Put(AttributeValue),
    /// A put that is omitted, because the item is too large already.
    Excess,
    /// Removes the value, if there is one.
    Remove,
}

pub(super) fn apply(
    actions: &[UpdateAction],
    tree: &PathTree<usize>,
    item: &Item,
    target: Target,
) -> Result<Item, ExpressionError> {
    let mut writes = Vec::with_capacity(actions.len());
    let mut bytes = 0;
    for action in actions {
        let planned = plan(action, item)?;
        let is_put = !matches!(planned, PlannedValue::Remove);
        // Paths do not overlap, so the new item contains every written value and its name.
        if is_put && bytes <= ITEM_BYTES_MAX {
            bytes += name_bytes(action) + planned.bytes_min();
        }
        // The remaining actions are still checked, because errors in operands and paths take precedence.
        let is_excess = is_put && bytes > ITEM_BYTES_MAX;
        writes.push(Some(if is_excess { Write::Excess } else { planned.into_write() }));
    }
    let mut new = item.clone();
    Writer { writes, target }.map(&mut new, tree)?;
    if bytes > ITEM_BYTES_MAX {
        return Err(UpdateError::TooLarge.into());
    }
    let too_deep = |value: &AttributeValue| depth(value) + 1 > NESTING_LEVELS_MAX;
    if tree.keys().filter_map(|attribute| new.get(&**attribute)).any(too_deep) {
        return Err(UpdateError::TooDeep.into());
    }
    Ok(new)
}

fn name_bytes(action: &UpdateAction) -> usize {
    match action.path().steps.last() {
        None => action.path().attribute.len(),
        Some(Step::Key(key)) => key.len(),
        Some(Step::Index(_)) => 0,
    }
}

/// A value that has been type-checked, but not copied yet.
enum PlannedValue<'a> {
    Copy(&'a AttributeValue),
    /// Two lists, or two sets of one type.
    Join(&'a AttributeValue, &'a AttributeValue),
    Computed(AttributeValue),
    Remove,
}

impl PlannedValue<'_> {
    /// A lower bound on the size of the value.
    fn bytes_min(&self) -> usize {
        match self {
            PlannedValue::Copy(value) => value_bytes(value),
            PlannedValue::Join(one, other) => value_bytes(one).max(value_bytes(other)),
            PlannedValue::Computed(value) => value_bytes(value),
            PlannedValue::Remove => 0,
        }
    }

    fn into_write(self) -> Write {
        use AttributeValue::{Bs, L, Ns, Ss};
        Write::Put(match self {
            PlannedValue::Copy(value) => value.clone(),
            PlannedValue::Join(Ss(one), Ss(other)) => Ss(one | other),
            PlannedValue::Join(Ns(one), Ns(other)) => Ns(one | other),
            PlannedValue::Join(Bs(one), Bs(other)) => Bs(one | other),
            PlannedValue::Join(L(one), L(other)) => L([one.as_slice(), other].concat()),
            PlannedValue::Join(..) => unreachable!("the types were checked"),
            PlannedValue::Computed(value) => value,
            PlannedValue::Remove => return Write::Remove,
        })
    }
}

fn plan<'a>(action: &'a UpdateAction, item: &'a Item) -> Result<PlannedValue<'a>, ExpressionError> {
    match action {
        UpdateAction::Set(_, value) => set_value(value, item),
        UpdateAction::Remove(_) => Ok(PlannedValue::Remove),
        UpdateAction::Add(path, value) => add(path.resolve(item), value),
        UpdateAction::Delete(path, value) => match path.resolve(item) {
            Some(stored) => Ok(delete(stored, value)?),
            None => Ok(PlannedValue::Remove),
        },
    }
}

fn set_value<'a>(value: &'a SetValue, item: &'a Item) -> Result<PlannedValue<'a>, ExpressionError> {
    let (left, right, is_addition) = match value {
        SetValue::Operand(operand) => return set_operand(operand, item),
        SetValue::Plus(left, right) => (left, right, true),
        SetValue::Minus(left, right) => (left, right, false),
    };
    match (set_operand(left, item)?, set_operand(right, item)?) {
        (
            PlannedValue::Copy(AttributeValue::N(left)),
            PlannedValue::Copy(AttributeValue::N(right)),
        ) => {
            let result = if is_addition { left.add(right) } else { left.sub(right) };
            Ok(PlannedValue::Computed(AttributeValue::N(result?)))
        }
        _ => Err(UpdateError::OperandType.into()),
    }
}

fn set_operand<'a>(
    operand: &'a SetOperand,
    item: &'a Item,
) -> Result<PlannedValue<'a>, ExpressionError> {
    use AttributeValue::L;
    match operand {
        SetOperand::Path(path) => {
            path.resolve(item).map(PlannedValue::Copy).ok_or(UpdateError::MissingAttribute.into())
        }
        SetOperand::Value(value) => Ok(PlannedValue::Copy(value)),
        SetOperand::IfNotExists(path, otherwise) => match path.resolve(item) {
            Some(stored) => Ok(PlannedValue::Copy(stored)),
            None => set_operand(otherwise, item),
        },
        // Compilation refuses a `list_append` within a function.
        SetOperand::ListAppend(first, second) => {
            match (set_operand(first, item)?, set_operand(second, item)?) {
                (PlannedValue::Copy(first @ L(_)), PlannedValue::Copy(second @ L(_))) => {
                    Ok(PlannedValue::Join(first, second))
                }
                _ => Err(UpdateError::OperandType.into()),
            }
        }
    }
}

/// Adds a number to a number, members to a set of their type, or elements to a list. A missing value counts as empty.
fn add<'a>(
    stored: Option<&'a AttributeValue>,
    value: &'a AttributeValue,
) -> Result<PlannedValue<'a>, ExpressionError> {
    use AttributeValue::{Bs, L, N, Ns, Ss};
    let Some(stored) = stored else { return Ok(PlannedValue::Copy(value)) };
    match (stored, value) {
        (N(stored), N(value)) => Ok(PlannedValue::Computed(N(stored.add(value)?))),
        (Ss(_), Ss(_)) | (Ns(_), Ns(_)) | (Bs(_), Bs(_)) | (L(_), L(_)) => {
            Ok(PlannedValue::Join(stored, value))
        }
        _ => Err(UpdateError::OperandType.into()),
    }
}

/// Removes members from a set of the same type. A set that becomes empty is removed.
fn delete(
    stored: &AttributeValue,
    value: &AttributeValue,
) -> Result<PlannedValue<'static>, UpdateError> {
    use AttributeValue::{Bs, Ns, Ss};
    let (rest, is_empty) = match (stored, value) {
        (Ss(stored), Ss(value)) => (Ss(stored - value), stored.is_subset(value)),
        (Ns(stored), Ns(value)) => (Ns(stored - value), stored.is_subset(value)),
        (Bs(stored), Bs(value)) => (Bs(stored - value), stored.is_subset(value)),
        _ => return Err(UpdateError::OperandType),
    };
    Ok(if is_empty { PlannedValue::Remove } else { PlannedValue::Computed(rest) })
}

/// Applies the writes to an item by walking the tree of paths.
struct Writer {
    /// Indexed by the position of the action. Each write is taken once.
    writes: Vec<Option<Write>>,
    target: Target,
}

impl Writer {
    fn take(&mut self, position: usize) -> Write {
        self.writes.get_mut(position).and_then(Option::take).unwrap_or(Write::Remove)
    }

    fn map(
        &mut self,
        map: &mut BTreeMap<String, AttributeValue>,
        children: &PathTree<usize>,
    ) -> Result<(), UpdateError> {
        for (key, node) in children {
            match node {
                PathNode::Leaf(position) => match self.take(*position) {
                    Write::Put(value) => {
                        map.insert(key.to_string(), value);
                    }
                    Write::Remove => {
                        map.remove(&**key);
                    }
                    Write::Excess => {}
                },
                PathNode::Map(_) | PathNode::List(_) => {
                    self.apply_below(map.get_mut(&**key), node)?
                }
            }
        }
        Ok(())
    }

    fn list(
        &mut self,
        list: &mut Vec<AttributeValue>,
        children: &BTreeMap<u32, PathNode<usize>>,
    ) -> Result<(), UpdateError> {
        let mut removed = Vec::new();
        let mut appended = Vec::new();
        for (index, node) in children {
            let position = usize::try_from(*index).unwrap_or(usize::MAX);
            let element = list.get_mut(position);
            match node {
                PathNode::Leaf(action) => match (self.take(*action), element) {
                    (Write::Put(value), Some(element)) => *element = value,
                    (Write::Put(value), None) => appended.push(value),
                    (Write::Remove, Some(_)) => removed.push(position),
                    (Write::Remove, None) | (Write::Excess, _) => {}
                },
                PathNode::Map(_) | PathNode::List(_) => self.apply_below(element, node)?,
            }
        }
        if !removed.is_empty() {
            let mut removed = removed.into_iter().peekable();
            let mut positions = 0..;
            list.retain(|_| {
                let position = positions.next();
                removed.next_if(|next| Some(*next) == position).is_none()
            });
        }
        list.append(&mut appended);
        Ok(())
    }

    /// Applies the writes within a map entry or list element.
    fn apply_below(
        &mut self,
        value: Option<&mut AttributeValue>,
        node: &PathNode<usize>,
    ) -> Result<(), UpdateError> {
        match (value, node) {
            (Some(AttributeValue::M(map)), PathNode::Map(children)) => self.map(map, children),
            (Some(AttributeValue::L(list)), PathNode::List(children)) => self.list(list, children),
            (None, node) if self.target == Target::NewItem && !self.has_put_below(node) => Ok(()),
            (_, PathNode::Leaf(_) | PathNode::Map(_) | PathNode::List(_)) => {
                Err(UpdateError::InvalidPath)
            }
        }
    }

    /// Whether any action puts a value at or below `node`.
    fn has_put_below(&self, node: &PathNode<usize>) -> bool {
        match node {
            PathNode::Leaf(position) => {
                matches!(self.writes.get(*position), Some(Some(Write::Put(_) | Write::Excess)))
            }
            PathNode::Map(children) => children.values().any(|child| self.has_put_below(child)),
            PathNode::List(children) => children.values().any(|child| self.has_put_below(child)),
        }
    }
}
