"""The fixtures that provide a browser."""

import os
import shutil
from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any

import pytest
from playwright.sync_api import Browser, Locator, expect, sync_playwright

expect.set_options(timeout=20_000)

ACTIONS = ("click", "fill", "press", "check", "uncheck", "select_option", "set_input_files", "hover", "focus")


@pytest.fixture(autouse=True)
def actions_wait_for_scripts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Playwright acts on an element as soon as it is parsed. A user sees it only after the page's scripts have run."""

    def patient(action: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(action)
        def act(locator: Locator, *args: Any, **options: Any) -> Any:
            locator.wait_for(state="attached", timeout=options.get("timeout"))
            locator.page.wait_for_load_state("domcontentloaded")
            return action(locator, *args, **options)

        return act

    for name in ACTIONS:
        monkeypatch.setattr(Locator, name, patient(getattr(Locator, name)))


@pytest.fixture(scope="package")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    """Closed after this folder's tests: while Playwright runs, `asyncio.run` fails in this process."""
    # The same engine as the full browser, which spends as much time on its own windows as on the pages.
    program = shutil.which("chromium-headless-shell")
    assert program, "Chromium is needed: apt-get install chromium-headless-shell"
    options = ["--disable-gpu"]
    if os.geteuid() == 0:
        options.append("--no-sandbox")
        # As root, Chromium raises its own priority, and starves the servers of other tests.
        launcher = tmp_path_factory.mktemp("browser") / "chromium"
        launcher.write_text(f'#!/bin/sh\nexec setpriv --inh-caps -sys_nice --bounding-set -sys_nice "{program}" "$@"\n')
        launcher.chmod(0o755)
        program = str(launcher)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=options)
        yield browser
        browser.close()
