"""The pages of a PartiQL statement."""

import html
import re

import pytest

from support.console import Visitor, dev
from support.meridian import create_table, insist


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
