"""The pages of a PartiQL statement, and the editor of items."""

import html
import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.console import Visitor, dev
from support.meridian import create_table, insist, until


def pages(visitor, condition):
    form = {"region": "us-east-1", "statement": f"SELECT * FROM users WHERE {condition}"}
    while True:
        response = visitor.post("/do/statement", **form)
        assert response.status == 200, response.text
        yield [int(number) for number in re.findall(r">[^<>]*user-(\d+)[^<>]*</a>", response.body)]
        if not (token := re.search(r'name="next" value="(.*?)"', response.body)):
            return
        form["next"] = html.unescape(token[1])


@pytest.mark.ci
def test_a_select_fills_its_pages_with_matches(program, folder):
    with dev(program, folder) as node:
        endpoint, visitor = node.line.split()[1], Visitor(node.url)
        create_table(endpoint, "users")
        puts = [{"PutRequest": {"Item": {"id": {"S": f"user-{n}"}, "n": {"N": str(n)}}}} for n in range(310)]
        while puts:
            response = insist(endpoint, "BatchWriteItem", {"RequestItems": {"users": puts[:25]}})
            puts = puts[25:] + response["UnprocessedItems"].get("users", [])
        visitor.get("/partiql")
        for matches in 0, 1, 60, 310:
            found = list(pages(visitor, f"n < {matches}"))
            assert list(map(len, found)) == [25] * (matches // 25) + [matches % 25]
            assert sorted(number for page in found for number in page) == list(range(matches))


def edit(visitor, change):
    """Opens the item `a`, and saves what `change` makes of it. Returns whether it was saved."""
    form = {"region": "us-east-1", "table": "users", "key": '{"id":{"S":"a"}}', "format": "dynamodb"}
    page = visitor.get("/item/edit", **form).body
    item = json.loads(html.unescape(re.search(r"<textarea.*?>(.*?)</textarea>", page, re.S)[1]))
    form["fingerprint"] = re.search(r'name="fingerprint" value="(\w+)"', page)[1]
    response = visitor.post("/do/save-item", **form, item=json.dumps(change(item)))
    assert response.status == 303 or "changed or deleted after you opened it" in response.text, response.text
    return response.status == 303


@pytest.mark.ci
def test_saving_an_item_overwrites_no_other_write(program, folder):
    with dev(program, folder) as node:
        endpoint, key = node.line.split()[1], {"id": {"S": "a"}}
        create_table(endpoint, "users")
        read = {"TableName": "users", "Key": key, "ConsistentRead": True}
        values = [{"NULL": True}, {"BOOL": False}, {"S": ""}, {"B": "AA=="}, {"NS": ["1", "2"]}, {"L": []}]
        values.append({"M": {"list": {"L": list(values)}}})
        wide = key | {f"a.{n}": values[n % len(values)] for n in range(400)}
        insist(endpoint, "PutItem", {"TableName": "users", "Item": wide})
        counter = key | {"n": {"N": "0"}}
        for item in wide, wide | {"a.0": values[-1]}, counter:
            assert edit(Visitor(node.url), lambda _, item=item: item)
            assert insist(endpoint, "GetItem", read)["Item"] == item

        def increment(_):
            return edit(Visitor(node.url), lambda item: item | {"n": {"N": str(int(item["n"]["N"]) + 1)}})

        with ThreadPoolExecutor(8) as pool:
            saved = sum(pool.map(increment, range(80)))
        assert saved and insist(endpoint, "GetItem", read)["Item"]["n"] == {"N": str(saved)}


@pytest.mark.soak
def test_plain_json_keeps_every_type_and_digit(program, folder):
    digits = "-1234567890123456789012345678901234567.8"
    with dev(program, folder) as node:
        endpoint, visitor = node.line.split()[1], Visitor(node.url)
        for name in "users", "visits":
            create_table(endpoint, name)
        until("the tables are listed", lambda: "table=visits" in visitor.get("/items").body)
        assert "Choose a table" in visitor.get("/items").text

        def stored(identity):
            request = {"TableName": "users", "Key": {"id": {"S": identity}}, "ConsistentRead": True}
            return insist(endpoint, "GetItem", request)["Item"]

        table = {"region": "us-east-1", "table": "users"}
        visitor.get("/item/edit", **table)
        typed = f'{{"id": "x", "total": {digits}, "lines": [{{"count": 2}}]}}'
        assert visitor.post("/do/save-item", **table, item=typed).status == 303
        lines = {"L": [{"M": {"count": {"N": "2"}}}]}
        assert stored("x") == {"id": {"S": "x"}, "total": {"N": digits}, "lines": lines}
        assert '[{"count": 2}]' in visitor.get("/items", **table).text
        mixed = visitor.post("/do/save-item", **table, item='{"id": {"S": "y"}, "total": 5}')
        assert mixed.status == 400 and "the attribute total is not" in mixed.text

        values = [{"N": digits}, {"N": "9.9e125"}, {"N": "1e-130"}, {"S": "5"}, {"B": "AP8="}, {"NULL": True}]
        values += [{"SS": ["1"]}, {"NS": [digits]}, {"BS": ["AA=="]}, {"M": {"$binary": {"S": "AA=="}}}]
        values += [{"M": {"N": {"S": "5"}}}, {"L": list(values)}]
        item = {"id": {"S": "a"}} | {f"v{n}": value for n, value in enumerate(values)}
        insist(endpoint, "PutItem", {"TableName": "users", "Item": item})
        before, form = stored("a"), table | {"key": '{"id":{"S":"a"}}'}
        page = visitor.get("/item/edit", **form).body
        text = html.unescape(re.search(r"<textarea.*?>(.*?)</textarea>", page, re.S)[1])
        assert f'"v0": {digits}' in text and '"v4": {"$binary": "AP8="}' in text
        form["fingerprint"] = re.search(r'name="fingerprint" value="(\w+)"', page)[1]

        # A new key makes the console write every attribute from the text.
        assert visitor.post("/do/save-item", **form, item=text.replace('"a"', '"b"')).status == 303
        assert stored("b") == before | {"id": {"S": "b"}}
        assert visitor.post("/do/save-item", **form, item=text.replace("{", '{"n": 1,', 1)).status == 303
        assert stored("a") == before | {"n": {"N": "1"}}
