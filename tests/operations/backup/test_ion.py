"""Exchanges every data type with `amazon.ion`, the reference library, through exports and imports."""

import base64
import decimal
import gzip
import json
import subprocess
import time

import pytest
from amazon.ion import simpleion
from amazon.ion.core import IonType
from amazon.ion.simple_types import IonPyList

from support.meridian import Running, call, create_table, free_ports, insist, until

NUMBERS = ["0", "7", "-400", "0.5", "-1.25", "1" + "0" * 125, "0." + "0" * 129 + "1"]
NUMBERS += ["9" * 38, "-0." + "3" * 38]
STRINGS = ["", "é😀\u2028", "'''\"\\ // {{", "".join(map(chr, range(128)))]
BLOBS = [base64.b64encode(blob).decode() for blob in (b"", b"\xff\xff", bytes(range(256)))]
NAMES = ["null", "true", "nan", "name", "1st", "a b\n\x01", "it's", "é", "$10", "$ion_1_0", "Item"]
VALUES = [
    *({"N": number} for number in NUMBERS),
    *({"S": string} for string in STRINGS),
    *({"B": blob} for blob in BLOBS),
    {"NS": sorted(NUMBERS, key=decimal.Decimal)},
    {"SS": sorted(STRINGS)},
    {"BS": sorted(BLOBS, key=base64.b64decode)},
    {"BOOL": True},
    {"BOOL": False},
    {"NULL": True},
    {"L": []},
    {"M": {}},
    {"M": {name: {"S": name} for name in NAMES}},
]
ITEMS = [{"id": {"S": f"{n:02}"}, "v": v} for n, v in enumerate([*VALUES, {"M": {"all": {"L": VALUES}}}])]


def to_ion(value):
    ((kind, content),) = value.items()
    if kind in ("SS", "NS", "BS"):
        members = [to_ion({kind[0]: member}) for member in content]
        return IonPyList.from_value(IonType.LIST, members, (f"$dynamodb_{kind}",))
    return {
        "S": str,
        "N": lambda text: decimal.Decimal(text).normalize(decimal.Context(prec=38)),
        "B": base64.b64decode,
        "BOOL": bool,
        "NULL": lambda _: None,
        "L": lambda elements: [to_ion(element) for element in elements],
        "M": lambda fields: {name: to_ion(field) for name, field in fields.items()},
    }[kind](content)


def from_ion(value):
    if value.ion_annotations:
        (annotation,) = value.ion_annotations
        kind = {f"$dynamodb_{kind}": kind for kind in ("SS", "NS", "BS")}[annotation.text]
        return {kind: [from_ion(member)[kind[0]] for member in value]}
    return {
        IonType.STRING: lambda: {"S": str(value)},
        IonType.DECIMAL: lambda: {"N": format(value, "f")},
        IonType.BLOB: lambda: {"B": base64.b64encode(value).decode()},
        IonType.BOOL: lambda: {"BOOL": bool(value)},
        IonType.NULL: lambda: {"NULL": True},
        IonType.LIST: lambda: {"L": [from_ion(element) for element in value]},
        IonType.STRUCT: lambda: {"M": {name: from_ion(field) for name, field in value.items()}},
    }[value.ion_type]()


def by_id(items):
    return sorted(items, key=lambda item: item["id"]["S"])


class Server(Running):
    """`meridian dev` with the bucket `lake`."""

    def __init__(self, program, folder):
        clients, admin = (f"127.0.0.1:{port}" for port in free_ports(2))
        super().__init__(program, "dev", "--data-dir", folder, "--listen", clients, "--listen-admin", admin)
        self.url, self.bucket = f"http://{clients}", folder / "buckets" / "lake"

    def create_source(self):
        """Creates the table `source`, and returns its earliest restorable time."""
        create_table(self.url, "source")
        table, recovery = {"TableName": "source"}, {"PointInTimeRecoveryEnabled": True}
        insist(self.url, "UpdateContinuousBackups", {**table, "PointInTimeRecoverySpecification": recovery})

        def earliest():
            backups = call(self.url, "DescribeContinuousBackups", table)["ContinuousBackupsDescription"]
            return backups["PointInTimeRecoveryDescription"].get("EarliestRestorableDateTime")

        return until("the table is restorable", earliest)

    def put_items(self):
        for item in ITEMS:
            insist(self.url, "PutItem", {"TableName": "source", "Item": item})

    def run_job(self, kind, operation, request):
        (job,) = call(self.url, operation, request, 60).values()

        def ended():
            (described,) = call(self.url, f"Describe{kind}", {f"{kind}Arn": job[f"{kind}Arn"]}).values()
            return described[f"{kind}Status"] != "IN_PROGRESS" and described

        return until("the job has ended", ended)

    def export(self, **more):
        """Returns the concatenated data files, and their rows as DynamoDB JSON."""
        arn = insist(self.url, "DescribeTable", {"TableName": "source"})["Table"]["TableArn"]
        request = {"TableArn": arn, "S3Bucket": "lake", "ExportFormat": "ION", **more}
        export = self.run_job("Export", "ExportTableToPointInTime", request)
        summary = json.loads((self.bucket / export["ExportManifest"]).read_text())
        listed = (self.bucket / summary["manifestFilesS3Key"]).read_text().splitlines()
        keys = [json.loads(line)["dataFileS3Key"] for line in listed]
        assert summary["outputFormat"] == "ION" and all(key.endswith(".ion.gz") for key in keys)
        data = b"".join((self.bucket / key).read_bytes() for key in keys)
        rows = [from_ion(simpleion.loads(line.decode()))["M"] for line in gzip.decompress(data).splitlines()]
        assert len(rows) == export["ItemCount"]
        return data, rows

    def load(self, table, data, compression="NONE"):
        """Imports one object. Returns the number of errors and the items."""
        (self.bucket / table).mkdir(parents=True)
        (self.bucket / table / "data").write_bytes(data)
        request = {
            "S3BucketSource": {"S3Bucket": "lake", "S3KeyPrefix": f"{table}/"},
            "InputFormat": "ION",
            "InputCompressionType": compression,
            "TableCreationParameters": {
                "TableName": table,
                "BillingMode": "PAY_PER_REQUEST",
                "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
                "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            },
        }
        errors = self.run_job("Import", "ImportTable", request)["ErrorCount"]
        return errors, by_id(insist(self.url, "Scan", {"TableName": table, "ConsistentRead": True})["Items"])


@pytest.mark.ci
def test_the_library_reads_exports(program, folder):
    with Server(program, folder) as server:
        server.create_source()
        server.put_items()
        data, rows = server.export()
        assert by_id(row["Item"]["M"] for row in rows) == ITEMS
        assert server.load("copy", data, "GZIP") == (0, ITEMS)

        specification = {
            "FilterExpression": "v = :v",
            "ProjectionExpression": "v",
            "ExpressionAttributeValues": {":v": {"N": "7"}},
        }
        assert server.export(FilterSpecification=specification)[1] == [{"Item": {"M": {"v": {"N": "7"}}}}]


@pytest.mark.ci
def test_the_output_of_the_library_is_imported(program, folder):
    rows = [{"Item": to_ion({"M": item})} for item in ITEMS]
    # The pretty-printer does not quote this name, so the library could not read its own output either.
    pretty = simpleion.dumps(rows, binary=False, indent="  ").replace("$10:", "'$10':")
    objects = {
        "binary": simpleion.dumps(rows, sequence_as_stream=True),
        "binary-list": simpleion.dumps(rows),
        "binary-concatenated": b"".join(map(simpleion.dumps, rows)),
        "text": simpleion.dumps(rows, binary=False, sequence_as_stream=True).encode(),
        "text-from-windows": pretty.replace("\n", "\r\n\r\n").encode("utf-8-sig"),
    }
    native = [{"Item": {"id": "a", "v": value}} for value in (float("nan"), [-(10**37) - 1, 0.1])]
    expected = [{"id": {"S": "a"}, "v": {"L": [{"N": str(-(10**37) - 1)}, {"N": "0.1"}]}}]
    with Server(program, folder) as server:
        for table, data in objects.items():
            assert server.load(table, data) == (0, ITEMS), table
        assert server.load("native", simpleion.dumps(native)) == (1, expected)
        assert server.load("native-text", simpleion.dumps(native, binary=False).encode()) == (1, expected)
        assert server.load("nested", b"{Item:{a:" + b"[" * 10_000_000) == (1, [])


@pytest.mark.soak(minutes=1)
@pytest.mark.requires("faketime")
def test_the_library_reads_incremental_exports(program, folder, monkeypatch):
    with Server(program, folder) as server:
        start = int(server.create_source()) + 1
        until("the period has begun", lambda: time.time() > start)
        server.put_items()
    # The shortest period is 15 minutes.
    library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    monkeypatch.setenv("LD_PRELOAD", library)
    monkeypatch.setenv("FAKETIME", "+1h")
    monkeypatch.setenv("FAKETIME_DONT_FAKE_MONOTONIC", "1")
    with Server(program, folder) as server:
        period = {"ExportFromTime": start}
        _, rows = server.export(ExportType="INCREMENTAL_EXPORT", IncrementalExportSpecification=period)
    records = [row["Record"]["M"] for row in rows]
    assert by_id(record["NewImage"]["M"] for record in records) == ITEMS
    for record in records:
        assert record["Keys"]["M"] == {"id": record["NewImage"]["M"]["id"]}
        assert int(record["Metadata"]["M"]["WriteTimestampMicros"]["N"]) >= start * 1_000_000
