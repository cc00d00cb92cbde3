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
pub fn required_permissions(operation: Operation, fields: &Fields) -> Vec<Permission> {
    let location = |name| match member(fields, name) {
        Some(Node::Fields(location)) if location.has("S3Bucket") => {
            Some((text(location, "S3Bucket"), Some(text(location, "S3KeyPrefix"))))
        }
        _ => None,
    };
    let input = |name| {
        location(name).map(|(bucket, prefix)| read_permissions(bucket, prefix)).unwrap_or_default()
    };
    match operation {
        Operation::ExportTableToPointInTime => {
            let root = ExportLayout::root(Some(text(fields, "S3Prefix")));
            EXPORT_ACTIONS
                .map(|action| object_permission(action, text(fields, "S3Bucket"), &root))
                .into()
        }
        Operation::ImportTable => input("S3BucketSource"),
        Operation::StartBulkPutItems => {
            let output = location("OutputS3Configuration")
                .map(|(bucket, prefix)| output_permission(bucket, prefix));
            input("InputS3Configuration").into_iter().chain(output).collect()
        }
        _ => Vec::new(),
    }
}

pub fn read_permissions(bucket: &str, prefix: Option<&str>) -> Vec<Permission> {
    let prefix = prefix.unwrap_or_default().trim_start_matches('/');
    let context = Context::default().with(Key::S3Prefix, prefix);
    vec![
        Permission { action: "s3:ListBucket", arn: format!("arn:aws:s3:::{bucket}"), context },
        object_permission("s3:GetObject", bucket, prefix),
    ]
}

/// The permission to write the output of a bulk put.
pub fn output_permission(bucket: &str, prefix: Option<&str>) -> Permission {
    object_permission("s3:PutObject", bucket, &BulkLayout::root(prefix))
}

fn object_permission(action: &'static str, bucket: &str, prefix: &str) -> Permission {
    Permission {
        action,
        arn: format!("arn:aws:s3:::{bucket}/{prefix}"),
        context: Context::default(),
    }
}
