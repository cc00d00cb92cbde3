"""A successful call of every operation, independent of the SDK that makes it."""

import functools
import json

from waiting import until

REGIONS = ("us-east-1", "eu-west-1")
KINESIS_ARN = "arn:aws:kinesis:us-east-1:000000000000:stream/changes"
# Its content takes minutes to load at the lowest rate.
LARGE_BUCKET = "large"
DEFINITION = {
    "BillingMode": "PAY_PER_REQUEST",
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
}
KEY = {"id": {"S": "a"}}
ITEM = {**KEY, "n": {"N": "3"}}


def call_everything(call, name):
    """`call(operation, **parameters)` returns the response. All table names begin with `name`."""
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
    table = create(call, name, StreamSpecification=stream)
    assert name in call("ListTables")["TableNames"]
    assert call("DescribeLimits")["TableMaxWriteCapacityUnits"] == 40_000
    assert call("DescribeEndpoints")["Endpoints"][0]["Address"]
    items(call, name)
    statements(call, name)
    streams(call, name)
    settings(call, name, table["TableArn"])
    kinesis(call, name)
    backups(call, name)
    files(call, name, table["TableArn"])
    global_tables(call, f"{name}-global")
    vectors(call, f"{name}-vectors")
    assert call("DeleteTable", TableName=name)["TableDescription"]["TableStatus"] == "DELETING"


def create(call, name, **more):
    call("CreateTable", TableName=name, **DEFINITION | more)
    return active(call, name)


def active(call, name):
    def is_active():
        table = call("DescribeTable", TableName=name)["Table"]
        return {table["TableStatus"], *(it["ReplicaStatus"] for it in table.get("Replicas", []))} == {
            "ACTIVE"
        }

    until(f"{name} is active", is_active)
    return call("DescribeTable", TableName=name)["Table"]


def content(call, name):
    active(call, name)
    return call("Scan", TableName=name, ConsistentRead=True)["Items"]


def items(call, name):
    on_table, other = functools.partial(call, TableName=name), {"id": {"S": "b"}}
    on_table("PutItem", Item=KEY)
    on_table(
        "UpdateItem", Key=KEY, UpdateExpression="SET n = :n", ExpressionAttributeValues={":n": {"N": "1"}}
    )
    assert on_table("GetItem", Key=KEY, ConsistentRead=True)["Item"]["n"] == {"N": "1"}
    call("BatchWriteItem", RequestItems={name: [{"PutRequest": {"Item": other}}]})
    read = call("BatchGetItem", RequestItems={name: {"Keys": [other], "ConsistentRead": True}})
    assert read["Responses"] == {name: [other]}
    assert on_table("DeleteItem", Key=other, ReturnValues="ALL_OLD")["Attributes"] == other
    call("TransactWriteItems", TransactItems=[{"Put": {"TableName": name, "Item": KEY}}])
    read = call("TransactGetItems", TransactItems=[{"Get": {"TableName": name, "Key": KEY}}])
    assert read["Responses"] == [{"Item": KEY}]
    by_key = {"KeyConditionExpression": "id = :id", "ExpressionAttributeValues": {":id": KEY["id"]}}
    assert on_table("Query", ConsistentRead=True, **by_key)["Items"] == [KEY]


def statements(call, name):
    call("ExecuteTransaction", TransactStatements=[{"Statement": f"UPDATE {name} SET n = 3 WHERE id = 'a'"}])
    select = {"Statement": f"SELECT * FROM {name} WHERE id = 'a'", "ConsistentRead": True}
    assert call("ExecuteStatement", **select)["Items"] == [ITEM]
    assert call("BatchExecuteStatement", Statements=[select])["Responses"][0]["Item"] == ITEM


def streams(call, name):
    arn = call("ListStreams", TableName=name)["Streams"][0]["StreamArn"]

    def images():
        for shard in call("DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]:
            start = {"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
            page = call("GetRecords", ShardIterator=call("GetShardIterator", **start)["ShardIterator"])
            yield from (record["dynamodb"].get("NewImage") for record in page["Records"])

    until("the stream has the last write", lambda: ITEM in images())


def settings(call, name, arn):
    on_table, on_arn = functools.partial(call, TableName=name), functools.partial(call, ResourceArn=arn)
    tags = [{"Key": "kept", "Value": "1"}, {"Key": "removed", "Value": "2"}]
    on_arn("TagResource", Tags=tags)
    on_arn("UntagResource", TagKeys=["removed"])
    assert on_arn("ListTagsOfResource")["Tags"] == tags[:1]
    deny = {"Effect": "Deny", "Principal": "*", "Action": "dynamodb:DeleteItem", "Resource": arn}
    put = on_arn("PutResourcePolicy", Policy=json.dumps({"Version": "2012-10-17", "Statement": [deny]}))
    assert on_arn("GetResourcePolicy")["RevisionId"] == put["RevisionId"]
    on_arn("DeleteResourcePolicy", ExpectedRevisionId=put["RevisionId"])
    on_table("UpdateTimeToLive", TimeToLiveSpecification={"Enabled": True, "AttributeName": "expires"})
    assert on_table("DescribeTimeToLive")["TimeToLiveDescription"]["AttributeName"] == "expires"
    on_table("UpdateContributorInsights", ContributorInsightsAction="ENABLE")
    assert on_table("DescribeContributorInsights")["ContributorInsightsStatus"] == "ENABLED"
    assert on_table("ListContributorInsights")["ContributorInsightsSummaries"][0]["TableName"] == name
    active(call, name)
    on_table("UpdateTable", TableClass="STANDARD_INFREQUENT_ACCESS")
    assert active(call, name)["TableClassSummary"]["TableClass"] == "STANDARD_INFREQUENT_ACCESS"


def kinesis(call, name):
    def destination():
        return call("DescribeKinesisStreamingDestination", TableName=name)["KinesisDataStreamDestinations"][0]

    on_stream = functools.partial(call, TableName=name, StreamArn=KINESIS_ARN)
    on_stream("EnableKinesisStreamingDestination")
    until("the destination is active", lambda: destination()["DestinationStatus"] == "ACTIVE")
    precision = {"ApproximateCreationDateTimePrecision": "MICROSECOND"}
    on_stream("UpdateKinesisStreamingDestination", UpdateKinesisStreamingConfiguration=precision)
    assert precision.items() <= destination().items()
    assert on_stream("DisableKinesisStreamingDestination")["DestinationStatus"] == "DISABLING"


def backups(call, name):
    on_table = functools.partial(call, TableName=name)
    on_table("UpdateContinuousBackups", PointInTimeRecoverySpecification={"PointInTimeRecoveryEnabled": True})
    backup = {"BackupArn": on_table("CreateBackup", BackupName=name)["BackupDetails"]["BackupArn"]}

    def is_restorable():
        details = call("DescribeBackup", **backup)["BackupDescription"]["BackupDetails"]
        recovery = on_table("DescribeContinuousBackups")["ContinuousBackupsDescription"]
        has_time = "LatestRestorableDateTime" in recovery["PointInTimeRecoveryDescription"]
        return has_time and details["BackupStatus"] == "AVAILABLE"

    until("the table can be restored", is_restorable)
    call("RestoreTableFromBackup", TargetTableName=f"{name}-restored", **backup)
    latest = {"SourceTableName": name, "UseLatestRestorableTime": True}
    call("RestoreTableToPointInTime", TargetTableName=f"{name}-latest", **latest)
    assert content(call, f"{name}-restored") == content(call, f"{name}-latest") == [ITEM]
    assert on_table("ListBackups")["BackupSummaries"][0]["BackupArn"] == backup["BackupArn"]
    call("DeleteBackup", **backup)


def ended(call, kind, response):
    """Waits for the job that a response describes, and returns its last description."""
    (member,) = (name for name in response if name.endswith("Description"))
    describe = functools.partial(call, f"Describe{kind}", **{f"{kind}Arn": response[member][f"{kind}Arn"]})
    until(f"the {kind} ends", lambda: "EndTime" in describe()[member])
    return describe()[member]


def export(call, name, arn):
    """Returns the location of the data files."""
    done = ended(call, "Export", call("ExportTableToPointInTime", TableArn=arn, S3Bucket=name))
    assert call("ListExports", TableArn=arn)["ExportSummaries"][0]["ExportStatus"] == "COMPLETED"
    return {"S3Bucket": name, "S3KeyPrefix": done["ExportManifest"].replace("manifest-summary.json", "data/")}


def files(call, name, arn):
    source, form = export(call, name, arn), {"InputFormat": "DYNAMODB_JSON", "InputCompressionType": "GZIP"}
    table = {"TableName": f"{name}-imported", **DEFINITION}
    done = ended(
        call, "Import", call("ImportTable", S3BucketSource=source, TableCreationParameters=table, **form)
    )
    assert (
        call("ListImports", TableArn=done["TableArn"])["ImportSummaryList"][0]["ImportStatus"] == "COMPLETED"
    )

    create(call, f"{name}-loaded")
    output = {"S3Bucket": name, "OutputType": ["ERROR"]}
    start = functools.partial(
        call, "StartBulkPutItems", TableName=f"{name}-loaded", OutputS3Configuration=output
    )
    done = ended(call, "BulkOperation", start(InputS3Configuration=source | form))
    assert (done["BulkOperationStatus"], done["ProcessedItemCount"]) == ("COMPLETED", 1), done
    assert done["BulkOperationUsage"][0]["Table"] == {"BulkPutBytes": 1024}
    assert content(call, f"{name}-imported") == content(call, f"{name}-loaded") == [ITEM]

    slow = start(InputS3Configuration={"S3Bucket": LARGE_BUCKET, **form}, MaxWriteRequestUnits=1024)
    operation = slow["BulkOperationDescription"]["BulkOperationArn"]
    assert call("CancelBulkOperation", BulkOperationArn=operation)["BulkOperationStatus"] == "CANCELLING"
    assert ended(call, "BulkOperation", slow)["BulkOperationStatus"] == "CANCELLED"
    assert operation in [
        it["BulkOperationArn"] for it in call("ListBulkOperations")["BulkOperationsSummaryList"]
    ]


def global_tables(call, name):
    on_global, group = functools.partial(call, GlobalTableName=name), [{"RegionName": it} for it in REGIONS]
    units = {"ReadCapacityUnits": 5, "WriteCapacityUnits": 5}
    create(call, name, BillingMode="PROVISIONED", ProvisionedThroughput=units)
    on_global("CreateGlobalTable", ReplicationGroup=group)
    active(call, name)
    assert len(on_global("DescribeGlobalTable")["GlobalTableDescription"]["ReplicationGroup"]) == 2
    assert name in [it["GlobalTableName"] for it in call("ListGlobalTables")["GlobalTables"]]
    on_global("UpdateGlobalTableSettings", GlobalTableProvisionedWriteCapacityUnits=7)
    active(call, name)
    replica = on_global("DescribeGlobalTableSettings")["ReplicaSettings"][0]
    assert replica["ReplicaProvisionedWriteCapacityUnits"] == 7
    policy = {"TargetTrackingScalingPolicyConfiguration": {"TargetValue": 70}}
    scaling = {"MinimumUnits": 5, "MaximumUnits": 50, "ScalingPolicyUpdate": policy}
    call("UpdateTableReplicaAutoScaling", TableName=name, ProvisionedWriteCapacityAutoScalingUpdate=scaling)
    active(call, name)
    described = call("DescribeTableReplicaAutoScaling", TableName=name)["TableAutoScalingDescription"]
    assert (
        described["Replicas"][0]["ReplicaProvisionedWriteCapacityAutoScalingSettings"]["MaximumUnits"] == 50
    )
    on_global("UpdateGlobalTable", ReplicaUpdates=[{"Delete": group[1]}])
    assert REGIONS[1] not in [it["RegionName"] for it in active(call, name).get("Replicas", [])]


def vectors(call, name):
    index = {
        "IndexName": "by-position",
        "VectorAttribute": {"AttributeName": "position"},
        "Dimensions": 2,
        "DistanceFunction": "EUCLIDEAN",
        "Projection": {"ProjectionType": "ALL"},
    }
    create(call, name, VectorIndexes=[index])
    call("PutItem", TableName=name, Item={**KEY, "position": {"L": [{"N": "3"}, {"N": "4"}]}})
    search = {"TableName": name, "IndexName": "by-position", "SearchVector": [{"N": "0"}] * 2, "TopK": 1}
    until("the item is indexed", lambda: call("SearchVectors", **search)["SearchResults"])
    assert call("SearchVectors", **search)["SearchResults"] == [{"Item": KEY, "Score": 5}]
