"""Local emulators of S3 and Azure Blob Storage.

Each class has `words` and `environment`, which start the emulator; `options`, the settings of a node that
uses it; the `url` of a bucket; and `make`, `names`, `read` and `write`, which access it directly.
"""

import base64
import os
import sys

HOST = "127.0.0.1"


class S3:
    """moto's server. Requires boto3 and moto."""

    secret = "a-secret"
    environment = {}

    def __init__(self, port, folder):
        import boto3

        self.words = [sys.executable, "-m", "moto.server", "-H", HOST, "-p", str(port)]
        keys = {"aws_access_key_id": "an-id", "aws_secret_access_key": self.secret}
        url = f"http://{HOST}:{port}"
        self.client = boto3.client("s3", endpoint_url=url, region_name="us-east-1", **keys)

    def options(self, port, secret_file):
        return {
            "aws_region": "us-east-1",
            "aws_endpoint": f"http://{HOST}:{port}",
            "aws_access_key_id": "an-id",
            "aws_secret_access_key_file": secret_file,
            "aws_allow_http": "true",
        }

    def url(self, bucket):
        return f"s3://{bucket}"

    def make(self, bucket):
        self.client.create_bucket(Bucket=bucket)

    def names(self, bucket):
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        return [one["Key"] for page in pages for one in page.get("Contents", [])]

    def read(self, bucket, name):
        return self.client.get_object(Bucket=bucket, Key=name)["Body"].read()

    def write(self, bucket, name, body):
        self.client.put_object(Bucket=bucket, Key=name, Body=body)


class Azure:
    """azurite, from npm; `azurite-blob` has to be in PATH. Needs azure-storage-blob, from PyPI."""

    account = "an-id"
    secret = base64.b64encode(os.urandom(32)).decode()
    environment = {"AZURITE_ACCOUNTS": f"{account}:{secret}"}

    def __init__(self, port, folder):
        from azure.storage.blob import BlobServiceClient

        self.words = ["azurite-blob", "--blobHost", HOST, "--blobPort", str(port)]
        self.words += ["--location", f"{folder}/azurite", "--silent", "--skipApiVersionCheck"]
        self.words += ["--disableTelemetry"]
        url = f"http://{HOST}:{port}/{self.account}"
        self.client = BlobServiceClient(url, credential=self.secret)

    def options(self, port, secret_file):
        return {
            "azure_storage_account_name": self.account,
            "azure_storage_account_key_file": secret_file,
            "azure_storage_endpoint": f"http://{HOST}:{port}/{self.account}",
            "azure_allow_http": "true",
        }

    def url(self, bucket):
        return f"az://{bucket}"

    def make(self, bucket):
        self.client.create_container(bucket)

    def names(self, bucket):
        return list(self.client.get_container_client(bucket).list_blob_names())

    def read(self, bucket, name):
        return self.client.get_blob_client(bucket, name).download_blob().readall()

    def write(self, bucket, name, body):
        self.client.get_blob_client(bucket, name).upload_blob(body, overwrite=True)


STORES = {"s3": S3, "azure": Azure}
