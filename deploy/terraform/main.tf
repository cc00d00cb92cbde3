# A global table on a Meridian cluster, for Terraform and OpenTofu. See docs/guide/terraform.md.

terraform {
  required_version = ">= 1.6"

  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.46"
    }
  }
}

# Credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and a private CA from AWS_CA_BUNDLE.
provider "aws" {
  region = var.region

  # The cluster's regions need not be regions of AWS, and there is no instance metadata service to ask.
  skip_region_validation  = true
  skip_metadata_api_check = true

  endpoints {
    dynamodb = var.endpoint
    sts      = var.endpoint
  }
}

data "aws_caller_identity" "current" {}

resource "aws_dynamodb_table" "orders" {
  name         = "orders"
  billing_mode = "PAY_PER_REQUEST"
  hash_key     = "id"

  # A table with replicas needs this stream.
  stream_enabled   = true
  stream_view_type = "NEW_AND_OLD_IMAGES"

  attribute {
    name = "id"
    type = "S"
  }

  attribute {
    name = "customer"
    type = "S"
  }

  global_secondary_index {
    name            = "by-customer"
    projection_type = "ALL"

    key_schema {
      attribute_name = "customer"
      key_type       = "HASH"
    }
  }

  ttl {
    attribute_name = "expires"
    enabled        = true
  }

  point_in_time_recovery {
    enabled = true
  }

  dynamic "replica" {
    for_each = var.replicas

    content {
      region_name            = replica.key
      point_in_time_recovery = replica.value.point_in_time_recovery
      propagate_tags         = true
    }
  }

  tags = var.tags
}

output "caller" {
  description = "The identity that manages the table."
  value       = data.aws_caller_identity.current.arn
}

output "table_arn" {
  description = "The ARN of the table in its home region."
  value       = aws_dynamodb_table.orders.arn
}
