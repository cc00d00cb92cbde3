"""A page in Chromium. A test fails if the page reports an error or loads anything from another origin."""

import pathlib
import subprocess

import pytest
from playwright.sync_api import expect, sync_playwright

TIMEOUT_MS = 120_000
QUIET = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"]


@pytest.fixture(scope="session")
def chromium():
    script = pathlib.Path(__file__).with_name("install_browser.sh")
    return subprocess.run([script], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


@pytest.fixture(autouse=True)
def environment(monkeypatch, folder):
    monkeypatch.setenv("XDG_STATE_HOME", str(folder / "state"))
    for name in "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN":
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def page(chromium, folder):
    expect.set_options(timeout=TIMEOUT_MS)
    faults = []

    def check_message(message):
        if "Content Security Policy" in message.text:
            faults.append(message.text)

    def check_request(request):
        if not request.url.startswith("http://127.0.0.1:"):
            faults.append(f"request for {request.url}")

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=QUIET)
        page = browser.new_page(viewport={"width": 1280, "height": 900})
        page.set_default_timeout(TIMEOUT_MS)
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("dialog", lambda dialog: (faults.append(f"dialog {dialog.message}"), dialog.dismiss()))
        page.on("console", check_message)
        page.on("request", check_request)
        yield page
        (folder / "last-page.log").write_text(f"{page.url}\n{page.inner_text('body')[:3000]!r}\n")
        browser.close()
    assert not faults
