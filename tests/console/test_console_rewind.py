"""A rewind in the console: the preview and the confirmation."""

import html
import re
import time
import urllib.parse

import pytest

from support.console import Visitor, playground
from support.meridian import call, create_table, has, put, until


@pytest.mark.ci
def test_a_rewind_is_previewed_and_confirmed(program, folder):
    with playground(program, folder, regions=1) as cluster:
        endpoint, visitor = cluster.endpoint(), Visitor(cluster.url)
        table = {"region": "us-east-1", "table": "music"}
        create_table(endpoint, "music")
        assert "Rewind music" in visitor.get("/backups/rewind", **table).body
        assert visitor.post("/do/enable-recovery", **table).status == 303
        backups = lambda: call(endpoint, "DescribeContinuousBackups", {"TableName": "music"})
        until("the history has begun", lambda: "LatestRestorable" in str(backups()))
        assert "/backups/rewind?" in visitor.get("/backups").body
        window = "You can rewind to any second from 2"
        until("the form shows the window", lambda: window in visitor.get("/backups/rewind", **table).text)
        second = int(time.time()) + 1
        time.sleep(second + 0.05 - time.time())
        put(endpoint, "music", "<unwanted>")

        def result(action, **form):
            job = visitor.post(f"/do/{action}", **form).headers["Location"]
            return until("the command ends", lambda: "Result" in (it := visitor.get(job).body) and it)

        entered = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(second))
        preview = result("preview-rewind", to=entered, **table)
        assert "&lt;unwanted&gt;" in preview and has(endpoint, "music", "<unwanted>")
        assert "would restore 0 items, recreate 0 items and delete 1 item" in preview
        assert "Preview only" in preview and "DryRun" not in preview
        put(endpoint, "music", "after the preview")
        review = html.unescape(re.search(r'href="(/review/rewind[^"]+)"', preview)[1])
        assert "--yes" in visitor.get(review).body
        form = dict(urllib.parse.parse_qsl(urllib.parse.urlparse(review).query))
        assert visitor.post("/do/rewind", **form).status == 400
        assert "Completed" in result("rewind", confirm="music", **form)
        assert not has(endpoint, "music", "<unwanted>") and has(endpoint, "music", "after the preview")
