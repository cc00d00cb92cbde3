"""A seeded search for requests whose time or memory is out of proportion to their size."""

import base64
import json
import random

import pytest

from support.meridian import Failed, call, cpu_seconds
from support.single_node import TABLE, SingleNode
from support.usage import peak_memory_mb, reset_peak_memory

EXPRESSION_BYTES_MAX = 4096
STATEMENT_CHARS_MAX = 8192
KEY = {"id": {"S": "large"}}


def binary(data):
    return base64.b64encode(data).decode()


def nested(value, depth):
    return nested({"M": {"a": value}}, depth - 1) if depth else value


# Each makes a value of about `size` bytes. Values with another `last` differ only at their end.
VALUES = {
    "string": lambda size, last: {"S": "a" * size + str(last)},
    "multibyte string": lambda size, last: {"S": "é" * (size // 2) + str(last)},
    "binary": lambda size, last: {"B": binary(bytes(size) + bytes([last]))},
    "list of flags": lambda size, last: {"L": [{"BOOL": True}] * (size // 2) + [{"N": str(last)}]},
    "list of lists": lambda size, last: {"L": [{"L": []}] * (size // 4) + [{"N": str(last)}]},
    "list of maps": lambda size, last: {
        "L": [{"M": {"a": {"NULL": True}}}] * (size // 7) + [{"N": str(last)}]
    },
    "map": lambda size, last: {
        "M": {f"{n:x}": {"NULL": True} for n in range(size // 7)} | {"z": {"N": str(last)}}
    },
    "deep map": lambda size, last: nested({"L": [{"NULL": True}] * (size // 2) + [{"N": str(last)}]}, 29),
    "string set": lambda size, last: {"SS": [f"{n:x}" for n in range(size // 5)] + [f"z{last}"]},
    "number set": lambda size, last: {"NS": [str(n) for n in range(size // 4)] + [f"-{last}"]},
    "wide numbers": lambda size, last: {"NS": [f"{10**36 + n}e80" for n in range(size // 21)] + [str(last)]},
    "binary set": lambda size, last: {"BS": [binary(n.to_bytes(3, "big")) for n in range(last, size // 3)]},
}
# `@` becomes a number that is different in each repetition.
CONDITIONS = [
    *("v = :v", "v = w", "v < :v", "v > w", "v BETWEEN w AND :v", "v IN (:v, w)", "size(v) = size(w)"),
    *("contains(v, :v)", "contains(v, w)", "contains(:v, v)", "contains(v, v[@])", "begins_with(v, :v)"),
    *("begins_with(v, w)", "v[@] = :v", "v.a.a = w.a.a", "size(:v) = v[@]", "attribute_not_exists(v)"),
]
UPDATES = [
    *(("SET", f"c@ = {one}") for one in ("v", ":v", "list_append(v, w)", "list_append(:v, :v)")),
    *(("SET", one) for one in ("c@ = if_not_exists(x, v)", "v[@] = w", "v.c@ = :v", "v[@] = v[0]")),
    *(("ADD", "c@ :v"), ("DELETE", "c@ :v"), ("ADD", "v :v"), ("DELETE", "v :v"), ("REMOVE", "v[@]")),
]
PARTIQL_UPDATES = [
    *("SET c@ = v", "SET c@ = list_append(v, w)", "SET v[@] = w", "SET c@ = ?", "REMOVE v[@]"),
    *("SET v = set_add(v, ?)", "SET v = set_delete(v, ?)"),
]
PARTIQL_CONDITIONS = [
    "v = w",
    "v < w",
    "contains(v, w)",
    "begins_with(v, w)",
    "v IN [w]",
    "size(v) = @",
    "v = ?",
]


def repeated(dice, parts, separator, length_max):
    """Joins one or two of the parts, once or as often as they fit."""
    parts, texts = dice.sample(parts, min(len(parts), dice.choice([1, 1, 2]))), []
    for number in range(dice.choice([1, 100, 300])):
        texts.append(dice.choice(parts).replace("@", str(number)))
    while len(separator.join(texts)) > length_max or separator.join(texts).count("?") > 4:
        texts.pop()
    return separator.join(texts)


def requests(dice, value):
    """One request of each kind."""
    item = {"TableName": TABLE, "Key": KEY}
    condition = repeated(dice, CONDITIONS, " OR ", EXPRESSION_BYTES_MAX // 2)
    clause, action = dice.choice(UPDATES)
    update = f"{clause} {repeated(dice, [action], ',', EXPRESSION_BYTES_MAX - 10)}"
    paths = repeated(dice, ["v[@]", "v.c@", "w[@]"], ",", EXPRESSION_BYTES_MAX)

    def expression(member, text):
        return {member: text} | ({"ExpressionAttributeValues": {":v": value}} if ":v" in text else {})

    def statement(template, parts, separator):
        text = template.format(repeated(dice, parts, separator, STATEMENT_CHARS_MAX - 100))
        return {"Statement": text} | ({"Parameters": [value] * text.count("?")} if "?" in text else {})

    checked = item | expression("ConditionExpression", condition)
    select = statement(f"SELECT {{}} FROM {TABLE} WHERE id = 'large'", ["v", "v[@]", "v.a, v.a.a"], ",")
    return [
        ("UpdateItem", item | expression("UpdateExpression", update) | {"ReturnValues": "UPDATED_NEW"}),
        ("DeleteItem", checked),
        ("TransactWriteItems", {"TransactItems": [{"ConditionCheck": checked}]}),
        ("Scan", {"TableName": TABLE} | expression("FilterExpression", condition)),
        ("GetItem", item | {"ProjectionExpression": paths}),
        ("ExecuteStatement", select),
        ("ExecuteStatement", statement(f"SELECT id FROM {TABLE} WHERE {{}}", PARTIQL_CONDITIONS, " OR ")),
        ("ExecuteStatement", statement(f"UPDATE {TABLE} {{}} WHERE id = 'large'", PARTIQL_UPDATES, " ")),
    ]


def put_of(kind, size):
    return {"TableName": TABLE, "Item": KEY | {"v": VALUES[kind](size, 1), "w": VALUES[kind](size, 2)}}


def cost(node, operation, body):
    """The CPU seconds and the growth of the resident memory in MB. The request may be invalid."""
    pid = node.process.pid
    reset_peak_memory(pid)
    seconds, memory = cpu_seconds(pid), peak_memory_mb(pid)
    try:
        call(node.url, operation, body, timeout=120)
    except Failed as failed:
        assert failed.status == 400 and "Throttling" not in failed.body, failed
    return cpu_seconds(pid) - seconds, peak_memory_mb(pid) - memory


@pytest.mark.soak(minutes=4)
def test_the_cost_of_a_request_is_bounded(program, folder, seed=1, rounds=60, factor=20, memory_mb_max=256):
    """The limit of time is a multiple of what it costs to put as many bytes, and at least one large item."""
    with SingleNode(program, folder) as node:
        node.create()
        worst_factor = worst_mb = 0
        for round_seed in range(seed, seed + rounds):
            dice = random.Random(round_seed)
            kind = dice.choice(sorted(VALUES))
            size, operand_size = dice.choice([(190_000, 190_000), (190_000, 95_000), (1_000, 380_000)])
            put, largest = (put_of(kind, one) for one in (size, 190_000))
            seconds_per_put = max(0.01, cost(node, "PutItem", largest)[0])
            for operation, body in requests(dice, VALUES[kind](operand_size, 3)):
                call(node.url, "PutItem", put)
                unit = seconds_per_put * max(1, len(json.dumps([put, body])) / len(json.dumps(largest)))
                seconds, memory = cost(node, operation, body)
                where = f"--set seed={round_seed}: {operation} of a {kind}: {json.dumps(body)[:300]}"
                assert seconds <= factor * unit, f"{seconds:.2f} s against {unit:.2f} s; {where}"
                assert memory <= memory_mb_max, f"{memory:.0f} MB; {where}"
                worst_factor, worst_mb = max(worst_factor, seconds / unit), max(worst_mb, memory)
        print(f"at most {worst_factor:.0f} times the CPU time of a put, and {worst_mb:.0f} MB")
