//! Update expressions, which compute a new item from an old one.
//!
//! # Invariants
//!
//! - Every value is computed from the item as it was before the update, and list indexes refer to the positions in that
//!   item. Lists are compacted after removals, and elements past the end are appended in the order of their indexes.
//! - An update that fails changes nothing.
//! - An update copies no more data than fits into an item.
//!
//! Tested by `update/tests.rs`, also against a naive model.

mod apply;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use meridian_model::{AttributeValue, Item, KeyNames};

use crate::ast::{SetOperand, SetValue, UpdateAction};
use crate::compile::invalid_expression_error;
use crate::compile::update::compile_update;
use crate::error::{ExpressionError, ExpressionKind, KeyUseError};
use crate::grammar::parser::{Origin, parse_update};
use crate::path::Path;
use crate::path_tree::{PathTree, build_tree};
use crate::placeholders::Placeholders;
use crate::projection::project_item;
use crate::source::{ExpressionSource, Printer};

/// A compiled update.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    actions: Vec<UpdateAction>,
    /// Positions in `actions` by path.
    tree: PathTree<usize>,
}

/// The result of applying an update.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Updated {
    /// The item after the update.
    pub item: Item,
    /// The paths that the update wrote.
    pub touched: Vec<Path>,
}

impl Update {
    /// Compiles the text of a request.
    pub fn parse(text: &str, placeholders: &mut Placeholders) -> Result<Self, ExpressionError> {
        Update::read(text, placeholders, Origin::Client)
    }

    /// Creates an update from actions that were built directly instead of parsed. Fails if their paths overlap. An
    /// update without actions only creates the item if it is missing.
    pub fn new(actions: Vec<UpdateAction>) -> Result<Self, ExpressionError> {
        let tree = build_tree(&actions.iter().map(UpdateAction::path).collect::<Vec<_>>())
            .map_err(invalid_expression_error(ExpressionKind::Update))?;
        Ok(Update { actions, tree })
    }

    /// Compiles what [`Update::source`] printed.
    pub fn from_source(source: &ExpressionSource) -> Result<Self, ExpressionError> {
        if source.text.is_empty() {
            return Update::new(Vec::new());
        }
        Update::read(&source.text, &mut source.placeholders(), Origin::Peer)
    }

    fn read(
        text: &str,
        placeholders: &mut Placeholders,
        origin: Origin,
    ) -> Result<Self, ExpressionError> {
        let actions = parse_update(text, origin)
            .and_then(|sections| compile_update(&sections, placeholders, origin))
            .map_err(invalid_expression_error(ExpressionKind::Update))?;
        Update::new(actions)
    }

    /// Prints the update with the names and values that it uses, to be sent to another node.
    pub fn source(&self) -> ExpressionSource {
        let mut printer = Printer::default();
        printer.update(&self.actions);
        printer.finish()
    }

    /// The actions, in the order of the text.
    pub fn actions(&self) -> &[UpdateAction] {
        &self.actions
    }

    /// The paths that the update writes, in the order of the text.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.actions.iter().map(UpdateAction::path)
    }

    /// The attributes that the actions name, to write or to read them.
    pub fn attributes(&self) -> BTreeSet<&str> {
        let mut paths: Vec<&Path> = self.paths().collect();
        let mut visit = |path| paths.push(path);
        for action in &self.actions {
            match action {
                UpdateAction::Set(_, SetValue::Operand(operand)) => {
                    operand.for_each_path(&mut visit)
                }
                UpdateAction::Set(
                    _,
                    SetValue::Plus(left, right) | SetValue::Minus(left, right),
                ) => {
                    left.for_each_path(&mut visit);
                    right.for_each_path(&mut visit);
                }
                UpdateAction::Remove(_) | UpdateAction::Add(..) | UpdateAction::Delete(..) => {}
            }
        }
        paths.into_iter().map(|path| &*path.attribute).collect()
    }

    /// The distinct values of the request that the actions use, whether or not they are written.
    pub fn values(&self) -> Vec<&AttributeValue> {
        let mut values = Vec::new();
        for action in &self.actions {
            match action {
                UpdateAction::Set(_, SetValue::Operand(operand)) => operand.collect(&mut values),
                UpdateAction::Set(
                    _,
                    SetValue::Plus(left, right) | SetValue::Minus(left, right),
                ) => {
                    left.collect(&mut values);
                    right.collect(&mut values);
                }
                UpdateAction::Remove(_) => {}
                UpdateAction::Add(_, value) | UpdateAction::Delete(_, value) => values.push(value),
            }
        }
        let mut seen = BTreeSet::new();
        values.retain(|value| seen.insert(std::ptr::from_ref(*value)));
        values
    }

    /// Whether there are actions, and all of them are `REMOVE` or `DELETE`.
    pub fn only_removes(&self) -> bool {
        !self.actions.is_empty()
            && self.actions.iter().all(|action| match action {
                UpdateAction::Remove(_) | UpdateAction::Delete(..) => true,
                UpdateAction::Set(..) | UpdateAction::Add(..) => false,
            })
    }

    /// Refuses to write key attributes.
    pub fn check_keys(&self, schema: &dyn KeyNames) -> Result<(), ExpressionError> {
        let key = self.paths().find(|path| schema.contains(&path.attribute));
        key.map_or(Ok(()), |path| Err(KeyUseError::Updated(path.attribute.to_string()).into()))
    }

    /// Applies the update to an item that exists.
    pub fn apply(&self, item: &Item) -> Result<Updated, ExpressionError> {
        self.apply_to(item, apply::Target::ExistingItem)
    }

    /// Applies the update to a new item that starts with the key attributes in `key`. As in DynamoDB, removals within
    /// missing attributes are ignored.
    pub fn create(&self, key: &Item) -> Result<Updated, ExpressionError> {
        self.apply_to(key, apply::Target::NewItem)
    }

    fn apply_to(&self, item: &Item, target: apply::Target) -> Result<Updated, ExpressionError> {
        let item = apply::apply(&self.actions, &self.tree, item, target)?;
        Ok(Updated { item, touched: self.paths().cloned().collect() })
    }

    /// The parts of an item, old or new, that this update writes: what UPDATED_OLD and UPDATED_NEW
    /// return.
    pub fn touched(&self, item: &Item) -> Item {
        project_item(&self.tree, item)
    }
}

impl SetOperand {
    fn for_each_path<'a>(&'a self, visit: &mut dyn FnMut(&'a Path)) {
        match self {
            SetOperand::Path(path) => visit(path),
            SetOperand::Value(_) => {}
            SetOperand::IfNotExists(path, otherwise) => {
                visit(path);
                otherwise.for_each_path(visit);
            }
            SetOperand::ListAppend(first, second) => {
                first.for_each_path(visit);
                second.for_each_path(visit);
            }
        }
    }

    fn collect<'a>(&'a self, values: &mut Vec<&'a AttributeValue>) {
        match self {
            SetOperand::Path(_) => {}
            SetOperand::Value(value) => values.push(value),
            SetOperand::IfNotExists(_, otherwise) => otherwise.collect(values),
            SetOperand::ListAppend(first, second) => {
                first.collect(values);
                second.collect(values);
            }
        }
    }
}

impl std::fmt::Display for Update {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.source().text)
    }
}
