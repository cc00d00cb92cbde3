//! The permissions on buckets that an import, export or bulk put needs.
//!
//! # Invariants
//!
//! - A job runs later and without its sender, so the permission covers every object that it could
//!   read or write, whatever the bucket holds now.
//! - Prefixes are normalized as the job normalizes them.
//!
//! Source: AWS, DynamoDB developer guide, "Requesting a table import" and "Requesting a table export".

use meridian_access::{Context, Key};
use meridian_interchange::{BulkLayout, ExportLayout};
use meridian_wire::{Fields, Node, Operation};

use super::rights::{member, text};

const EXPORT_ACTIONS: [&str; 3] = ["s3:PutObject", "s3:PutObjectAcl", "s3:AbortMultipartUpload"];

/// One action on a bucket, or on the objects under a prefix.
pub struct Permission {
    pub action: &'static str,
    pub arn: String,
    pub context: Context,
}

/// The permissions that a request needs.
pub fn needed(operation: Operation, fields: &Fields) -> Vec<Permission> {
    let place = |name| match member(fields, name) {
        Some(Node::Fields(place)) if place.has("S3Bucket") => {
            Some((text(place, "S3Bucket"), Some(text(place, "S3KeyPrefix"))))
        }
        _ => None,
    };
    let input =
        |name| place(name).map(|(bucket, prefix)| to_read(bucket, prefix)).unwrap_or_default();
    match operation {
        Operation::ExportTableToPointInTime => {
            let root = ExportLayout::root(Some(text(fields, "S3Prefix")));
            EXPORT_ACTIONS.map(|action| on_objects(action, text(fields, "S3Bucket"), &root)).into()
        }
        Operation::ImportTable => input("S3BucketSource"),
        Operation::StartBulkPutItems => {
            let output =
                place("OutputS3Configuration").map(|(bucket, prefix)| to_report(bucket, prefix));
            input("InputS3Configuration").into_iter().chain(output).collect()
        }
        _ => Vec::new(),
    }
}

pub fn to_read(bucket: &str, prefix: Option<&str>) -> Vec<Permission> {
    let prefix = prefix.unwrap_or_default().trim_start_matches('/');
    let context = Context::default().with(Key::S3Prefix, prefix);
    vec![
        Permission { action: "s3:ListBucket", arn: format!("arn:aws:s3:::{bucket}"), context },
        on_objects("s3:GetObject", bucket, prefix),
    ]
}

/// The permission to write the output of a bulk put.
pub fn to_report(bucket: &str, prefix: Option<&str>) -> Permission {
    on_objects("s3:PutObject", bucket, &BulkLayout::root(prefix))
}

fn on_objects(action: &'static str, bucket: &str, prefix: &str) -> Permission {
    Permission {
        action,
        arn: format!("arn:aws:s3:::{bucket}/{prefix}"),
        context: Context::default(),
    }
}
