//! An item that is decoded only when its attributes are needed. Most reads pass it on unchanged.
//!
//! Tested below, and by `wire`, which writes the same JSON for both forms.

use meridian_base::codec::{DecodeError, Reader};

use crate::codec::{decode_image, decode_item, encode_item};
use crate::value::Item;

/// An item that may still be encoded. Equality does not depend on the form.
#[derive(Debug, Clone, Eq)]
pub enum LazyItem {
    /// The output of [`encode_item`].
    Encoded(Vec<u8>),
    Decoded(Item),
}

impl LazyItem {
    /// The form for an item that waits. A decoded document needs about 15 times as much memory.
    pub fn encoded(item: &Item) -> Self {
        let mut image = Vec::with_capacity(256);
        encode_item(item, &mut image);
        LazyItem::Encoded(image)
    }

    /// Validates the next item, and keeps it encoded.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let before = reader.rest();
        decode_item(reader)?;
        let (image, _) = before.split_at(before.len() - reader.rest().len());
        Ok(LazyItem::Encoded(image.to_vec()))
    }

    pub fn into_item(self) -> Result<Item, DecodeError> {
        match self {
            LazyItem::Encoded(image) => decode_image(&image),
            LazyItem::Decoded(item) => Ok(item),
        }
    }

    /// A decoded copy of an item that was validated or encoded by this process.
    pub fn to_item(&self) -> Item {
        self.clone().into_item().expect("the item is valid")
    }

    /// Appends the same bytes as [`encode_item`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            LazyItem::Encoded(image) => out.extend_from_slice(image),
            LazyItem::Decoded(item) => encode_item(item, out),
        }
    }
}

impl PartialEq for LazyItem {
    fn eq(&self, other: &Self) -> bool {
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        self.encode(&mut ours);
        other.encode(&mut theirs);
        ours == theirs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AttributeValue;

    #[test]
    fn both_forms_are_the_same_item() {
        let item = Item::from([("a".to_owned(), AttributeValue::Bool(true))]);
        let mut image = Vec::new();
        encode_item(&item, &mut image);
        let encoded = LazyItem::Encoded(image);
        assert_eq!(encoded, LazyItem::Decoded(item.clone()));
        assert_ne!(encoded, LazyItem::Decoded(Item::new()));
        assert_eq!(encoded.into_item(), Ok(item));
    }
}
